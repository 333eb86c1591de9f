//! Each rule that splits, merges or changes readers.

use meshkit_statemachine::{
    SplitShard,
    record::{Elastic, GuardrailRule, HashRange, PlanState},
};

use super::{BACKGROUND, KEY};
use crate::{
    control::{
        simulation::{HOUR, MINUTE, PROPOSE, SECOND, Simulation, random},
        traffic::{Traffic, hash_of},
    },
    elastic,
    shards::orders,
    world::peer_id,
};

/// Returns many keys from [`KEY`] on, in a range so narrow that it has no other load.
fn cluster(load: u64) -> impl Iterator<Item = (u64, u64)> {
    (0..100).map(move |key| (KEY + key, load / 100))
}

/// Gives a range a shard of its own, as an operator would.
fn cut_out(simulation: &mut Simulation, first: u64, end: u64) {
    let shard = simulation.shard_at(first);
    simulation.operate(SplitShard {
        id: shard.id.clone(),
        epoch: shard.epoch,
        cuts: vec![first, end],
    });
}

#[test]
fn peers_that_join_at_once_are_filled_by_width_without_load_reports() {
    let mut simulation = Simulation::elastic(Elastic::default(), Traffic::default());
    simulation.set("rebalance.mode", PROPOSE);
    simulation.add_peers(0..40);
    simulation.run(10 * MINUTE);
    assert_eq!(simulation.mesh().shard_count(), 512);
    let counts = Vec::from_iter((0..40).map(|peer| simulation.owned(peer)));
    assert!(counts.iter().all(|count| (11..=15).contains(count)), "{counts:?}");
}

#[test]
fn load_that_swings_around_split_threshold_splits_once() {
    let mut simulation = Simulation::settled(4, 0);
    let swing = |simulation: &mut Simulation, percent: u64| {
        simulation.add_keys(cluster(BACKGROUND / 4 * percent / 100), 0);
        simulation.run(15 * MINUTE);
        simulation.shard_at(KEY).range.unwrap().width()
    };
    cut_out(&mut simulation, KEY, KEY + 100);
    let resizes = simulation.resizes();
    assert_eq!(
        [12, 7, 12, 7, 12].map(|percent| swing(&mut simulation, percent)),
        [50; 5]
    );
    assert_eq!(simulation.resizes(), resizes + 1);
    assert!(swing(&mut simulation, 1) > 50);
}

#[test]
fn spike_of_two_reports_splits_nothing() {
    let mut simulation = Simulation::settled(4, 2);
    let resizes = simulation.resizes();
    simulation.add_keys([(KEY, BACKGROUND / 20)], 100);
    simulation.run(10 * SECOND);
    simulation.add_keys([], 100);
    simulation.run(MINUTE);
    assert_eq!(simulation.resizes(), resizes);
}

#[test]
fn nearly_idle_namespace_does_not_split_on_single_requests() {
    let mut simulation = Simulation::elastic(Elastic::default(), Traffic::default());
    simulation.add_peers(0..4);
    simulation.run(5 * MINUTE);
    let mut seed = 7;
    for _ in 0..HOUR / simulation.tick_ms {
        let requests = [(); 8].map(|()| (hash_of(random(&mut seed, 1_000_000)), 1));
        simulation.traffic = Some(Traffic::new(requests));
        simulation.tick();
    }
    assert_eq!(simulation.mesh().shard_count(), 32);
}

#[test]
fn key_that_is_hot_from_writes_is_reported_and_its_neighbours_leave() {
    let mut simulation = Simulation::settled(10, 8);
    simulation.add_keys([(KEY, BACKGROUND * 3 / 7)], 0);
    simulation.run(5 * MINUTE);
    let shard = simulation.shard_at(KEY).clone();
    assert!(simulation.is_isolated(KEY) && shard.readers.is_empty());
    assert_eq!(simulation.extremes().1, 300);

    let hot = simulation.explained(GuardrailRule::HotKey).unwrap();
    assert_eq!((&hot.peer, hot.measured), (&shard.owner, 300));
    assert!(hot.detail().contains("123456789abcdef0"), "{}", hot.detail());
    assert_eq!(simulation.imbalance().hot_keys, 1);
}

#[test]
fn two_hot_keys_are_explained_by_two_guardrails() {
    let mut simulation = Simulation::settled(10, 8);
    simulation.add_keys([(KEY, BACKGROUND / 2), (KEY << 3, BACKGROUND / 2)], 0);
    simulation.run(10 * MINUTE);
    let rules = Vec::from_iter(simulation.explain(None).guardrails.iter().map(|hit| hit.rule));
    assert_eq!(rules, [GuardrailRule::HotKey; 2]);
}

#[test]
fn key_with_only_reads_is_never_reported_as_written() {
    let mut simulation = Simulation::settled(10, 8);
    for load in [BACKGROUND, BACKGROUND / 4] {
        simulation.add_keys([(KEY, load)], 100);
        for _ in 0..60 {
            simulation.tick();
            assert_eq!(simulation.explained(GuardrailRule::HotKey), None);
        }
    }
}

#[test]
fn hot_key_is_isolated_only_to_its_bucket_and_names_the_missing_readers() {
    let elastic = Elastic {
        cut_bits: 16,
        readers_max: 2,
    };
    let mut simulation = Simulation::settled_with(10, elastic);
    simulation.add_keys([(KEY, BACKGROUND * 3 / 7)], 100);
    simulation.run(2 * MINUTE);
    let shard = simulation.shard_at(KEY);
    assert_eq!(
        (shard.range, shard.readers.len()),
        (Some(HashRange::bucket_of(KEY, 16)), 2)
    );
    let limit = simulation.explained(GuardrailRule::ReadersMax).unwrap();
    assert_eq!((limit.measured, limit.limit), (8, 2));
}

#[test]
fn key_that_an_operator_isolated_stays_until_it_has_been_hot() {
    let mut simulation = Simulation::settled(2, 0);
    // All three neighbours are cold and narrow.
    cut_out(&mut simulation, KEY - 100, KEY + 100);
    cut_out(&mut simulation, KEY, KEY + 1);
    simulation.run(HOUR);
    assert!(simulation.is_isolated(KEY));

    simulation.add_keys([(KEY, BACKGROUND / 10)], 0);
    simulation.run(MINUTE);
    simulation.add_keys([], 0);
    simulation.until(20 * MINUTE, |simulation| !simulation.is_isolated(KEY));
}

#[test]
fn new_leader_waits_for_three_reports() {
    let mut simulation = Simulation::settled(4, 0);
    simulation.add_keys([(KEY, BACKGROUND)], 0);
    simulation.run(10 * SECOND);
    simulation.elect();
    simulation.run(10 * SECOND);
    assert!(!simulation.is_isolated(KEY));
    simulation.until(10 * SECOND, |simulation| simulation.is_isolated(KEY));
}

#[test]
fn gathering_waits_for_approval_in_mode_propose_and_blocks_no_isolation() {
    let mut simulation = Simulation::settled(16, 0);
    simulation.set("rebalance.mode", PROPOSE);
    simulation.remove_peers(2..16);
    simulation.run(15 * MINUTE);
    let plan = simulation.plan();
    let body = simulation.mesh().plan_body(&plan.id).unwrap().clone();
    assert!(plan.state == PlanState::Pending && body.gathers());
    assert!(body.move_reasons()[0].starts_with("joins a cold neighbour"));

    let key = simulation
        .mesh()
        .shard(&body.moves[0].shard)
        .unwrap()
        .range
        .unwrap()
        .first
        + 1;
    simulation.add_keys([(key, BACKGROUND / 10)], 0);
    simulation.until(30 * SECOND, |simulation| simulation.is_isolated(key));
    let shards = simulation.mesh().shard_count();
    simulation.approve();
    simulation.run(5 * MINUTE);
    assert!(simulation.mesh().shard_count() < shards - 20);
}

#[test]
fn nothing_merges_in_an_incident_or_its_rest() {
    let mut simulation = Simulation::settled(4, 0);
    let owner = simulation.shard_at(KEY).owner.clone().unwrap();
    let other = (0..4).find(|peer| peer_id(*peer) != owner).unwrap();
    cut_out(&mut simulation, KEY, KEY + 100);
    simulation.operate(elastic::halve(&simulation.world, simulation.shard_at(KEY).id.index));
    simulation.run(3 * MINUTE);
    simulation.peer(other).is_silent = true;
    simulation.run(4 * MINUTE);
    assert_eq!(simulation.shard_at(KEY).range.unwrap().width(), 50);
    assert_eq!(
        simulation.explained(GuardrailRule::IncidentRest).unwrap().namespace,
        Some(orders())
    );
    simulation.until(5 * MINUTE, |simulation| {
        simulation.shard_at(KEY).range.unwrap().width() > 50
    });
}
