//! The moves that the planner chooses in typical fleets, and known failures of other balancers.

use std::collections::BTreeMap;

use meshkit_statemachine::{
    DrainPeer, MoveShard,
    load::ERRORS_PERMILLE,
    rebalance::planner::Goal,
    record::{GuardrailRule, MoveReason},
};

use super::fleet::{Fleet, Seed, due, newcomers, percent_after, received, runs};
use crate::{shards::shard_id, world::peer_id};

#[test]
fn every_move_for_one_hot_peer_leaves_that_peer() {
    let plan = Fleet::with_hot_peer().plan(Goal::Outliers);
    assert_eq!(
        (plan.before[0].percent(), percent_after(&plan, 0), plan.moves.len()),
        (200, 110, 9)
    );
    assert!(
        plan.moves
            .iter()
            .all(|planned| planned.from == peer_id(0) && planned.reason == MoveReason::Relieve)
    );
    let hot = &plan.before[0];
    assert_eq!(
        [hot.load, hot.share, plan.moves[0].load].map(|value| hot.in_units(value)),
        [4_500, 2_250, 225]
    );
}

#[test]
fn peer_with_five_times_the_median_error_rate_receives_nothing() {
    let mut fleet = Fleet::new(
        &[100; 5],
        &runs([(0, 40, 100), (1, 20, 100), (2, 20, 100), (3, 20, 100)]),
    );
    assert!(received(&fleet.plan(Goal::Outliers), 4) > 0);
    for peer in 0..5 {
        fleet
            .report(peer)
            .telemetry
            .insert(ERRORS_PERMILLE.into(), if peer == 4 { 50 } else { 10 });
    }
    let plan = fleet.plan(Goal::Outliers);
    assert_eq!(
        (received(&plan, 4), plan.not_moved[0].rule),
        (0, GuardrailRule::Fitness)
    );
    assert!(percent_after(&plan, 0) <= 110);
}

#[test]
fn light_shards_stay_beside_a_shard_with_95_percent_of_the_load() {
    let shards = [(0, 1, 1_900), (0, 10, 10)]
        .into_iter()
        .chain((1..9).map(|peer| (peer, 11, 91)));
    let fleet = Fleet::new(&[100; 10], &runs(shards));
    for goal in [Goal::Outliers, due(0..10), newcomers([9])] {
        assert!(fleet.plan(goal).moves.iter().all(|planned| planned.from != peer_id(0)));
    }
    let guardrail = &fleet.plan(Goal::Outliers).not_moved[0];
    assert_eq!(
        (guardrail.rule, guardrail.measured, guardrail.limit),
        (GuardrailRule::HotShard, 95, 90)
    );
}

#[test]
fn concurrency_limits_do_not_change_the_plan() {
    let [serial, parallel] = [1, 64].map(|limit| {
        let shards = runs([(0, 60, 100), (1, 20, 70), (2, 10, 130)]);
        let fleet = Fleet::of_peers(&[100; 4], |_, _| ());
        let mut fleet = fleet.with_namespace("orders", &shards, |spec| spec.policy.moves_max = limit);
        fleet.set("limits.moves", limit.into());
        fleet.set("limits.moves_per_peer", limit.into());
        fleet.plan(Goal::Outliers)
    });
    assert!(serial.moves.len() > 30);
    assert_eq!(serial, parallel);
}

#[test]
fn newcomer_among_twenty_peers_reaches_its_share_and_never_exceeds_110_percent() {
    let loads: [fn(u64) -> u64; 3] = [|_| 100, |shard| 20 + shard * 37 % 200, |shard| 100_000 / (shard + 8)];
    for load in loads {
        let fleet = Fleet::new(
            &[100; 21],
            &runs((0..630).map(|shard| ((shard % 20) as u8, 1, load(shard)))),
        );
        let plan = fleet.plan(newcomers([20]));
        // It only receives, so it is fullest at the end.
        assert!(
            plan.moves
                .iter()
                .all(|planned| planned.to == peer_id(20) && planned.reason == MoveReason::Fill)
        );
        assert!(
            (97..=103).contains(&percent_after(&plan, 20)),
            "{}",
            percent_after(&plan, 20)
        );
        assert!((27..=33).contains(&plan.moves.len()), "{}", plan.moves.len());
    }
}

#[test]
fn capacities_of_1_2_and_4_all_end_within_the_band() {
    let fleet = Fleet::new(&[100, 200, 400], &runs((0..3).map(|peer| (peer, 70, 100))));
    let plan = fleet.plan(due(0..3));
    assert_eq!([0, 1, 2].map(|peer| percent_after(&plan, peer)), [110, 110, 93]);
}

#[test]
fn draining_peer_neither_receives_nor_gives() {
    let mut fleet = Fleet::new(
        &[100; 4],
        &runs([(0, 40, 100), (1, 20, 100), (2, 20, 100), (3, 2, 100)]),
    );
    assert!(received(&fleet.plan(Goal::Outliers), 3) > 0);
    fleet.run(DrainPeer { id: peer_id(3) });
    let plan = fleet.plan(due(0..4));
    assert!(!plan.peers().contains(&peer_id(3)));
    assert!(percent_after(&plan, 0) <= 110);
}

#[test]
fn fill_without_load_reports_takes_evenly_from_every_peer_and_namespace() {
    let shards = |count| runs((0..5).map(|peer| (peer, count, 0)));
    let mut fleet = Fleet::new(&[0; 6], &shards(48)).with_namespace("carts", &shards(12), |_| ());
    let plan = fleet.plan(newcomers([5]));
    let mut taken = BTreeMap::new();
    for planned in &plan.moves {
        *taken
            .entry((planned.shard.namespace.as_str(), &planned.from))
            .or_insert(0) += 1;
    }
    assert_eq!(taken.into_values().collect::<Vec<_>>(), [2, 2, 2, 2, 2, 8, 8, 8, 8, 8]);
    fleet.execute(&plan);
    assert_eq!(fleet.plan(newcomers(0..6)).moves, []);
}

#[test]
fn fill_spreads_shards_that_are_too_few_for_the_band() {
    for (shards, expected) in [(3, [0, 1, 1, 1]), (5, [1, 1, 1, 2]), (7, [1, 2, 2, 2])] {
        let mut fleet = Fleet::new(&[0; 4], &runs([(0, shards, 0)]));
        let plan = fleet.plan(newcomers(1..4));
        let mut counts: Vec<u32> = plan.shares_after().iter().map(|share| share.shards).collect();
        counts.sort_unstable();
        assert_eq!(counts, expected);
        fleet.execute(&plan);
        assert_eq!(fleet.plan(newcomers(0..4)).moves, []);
    }
}

#[test]
fn hot_shards_move_rather_than_many_light_ones() {
    let shards = [(0, 8, 800), (0, 32, 100)]
        .into_iter()
        .chain((1..30).map(|peer| (peer, 40, 100)));
    let plan = Fleet::new(&[100; 30], &runs(shards)).plan(due([0]));
    assert!(plan.moves.len() <= 8, "{}", plan.moves.len());
    assert!(percent_after(&plan, 0) <= 110);
    assert!(plan.shares_after().iter().all(|share| share.percent() < 120));
}

#[test]
fn two_shards_that_fit_nowhere_are_separated_once() {
    let mut fleet = Fleet::new(&[100; 4], &runs([(0, 2, 1_000), (1, 2, 10), (2, 2, 10), (3, 2, 10)]));
    fleet.set_policy(|policy| policy.shard_rest_ms = 0);
    let plan = fleet.plan(Goal::Outliers);
    assert_eq!(plan.moves.len(), 1);
    fleet.execute(&plan);
    assert_eq!(fleet.plan(Goal::Outliers).moves, []);
}

#[test]
fn oversized_shard_goes_to_a_larger_peer_that_then_makes_room() {
    let fleet = Fleet::new(&[100, 400], &runs([(0, 1, 2_000), (0, 1, 100), (1, 10, 290)]));
    let plan = fleet.plan(due([0]));
    assert_eq!(plan.moves[0].shard, shard_id(0));
    assert!(
        plan.shares_after()
            .iter()
            .all(|share| share.percent().abs_diff(100) <= 10)
    );
}

#[test]
fn copy_holder_is_preferred_among_equal_targets() {
    let seeds = |peer: u8| vec![(peer, 100, vec![if peer == 0 { 9 } else { 0 }]); if peer == 0 { 23 } else { 20 }];
    let shards: Vec<Seed> = (0..20).flat_map(seeds).collect();
    let plan = Fleet::new(&[100; 20], &shards).plan(Goal::Outliers);
    assert_eq!((plan.moves.len(), received(&plan, 9)), (1, 1));
}

#[test]
fn target_is_found_behind_forty_emptier_peers_in_the_wrong_zone() {
    let mut fleet = Fleet::of_peers(&[100; 43], |peer, spec| spec.zone = format!("z{}", peer.min(2)));
    let seeds = [(0, 40, 2), (1, 9, 0), (2, 200, 0)].map(|(owner, count, copy)| vec![(owner, 100, vec![copy]); count]);
    let rest = runs((3..43).map(|peer| (peer, 1, 800)));
    fleet = fleet
        .with_namespace("orders", &seeds.concat(), |_| ())
        .with_namespace("carts", &rest, |_| ());
    assert!(received(&fleet.plan(due([0])), 1) > 0);
}

#[test]
fn moves_in_flight_count_for_their_target() {
    let mut fleet = Fleet::new(&[100; 2], &runs([(0, 14, 100), (1, 6, 100)]));
    assert_eq!(fleet.plan(Goal::Outliers).moves.len(), 3);
    for index in 0..2 {
        fleet.run(MoveShard {
            id: shard_id(index),
            to: peer_id(1),
        });
    }
    let plan = fleet.plan(Goal::Outliers);
    assert_eq!((plan.moves.len(), plan.moves[0].shard.index), (1, 2));
}

#[test]
fn services_with_different_units_are_balanced_apart() {
    let fleet = Fleet::of_peers(&[100; 4], |peer, spec| {
        spec.labels = [("service".into(), (peer / 2).to_string())].into()
    })
    .with_namespace("orders", &runs([(0, 15, 1), (1, 5, 1)]), |spec| {
        spec.peers = "service=0".into()
    })
    .with_namespace("carts", &runs([(2, 23, 1 << 40), (3, 17, 1 << 40)]), |spec| {
        spec.peers = "service=1".into()
    });
    let plan = fleet.plan(Goal::Outliers);
    assert_eq!([0, 1, 2, 3].map(|peer| percent_after(&plan, peer)), [110, 90, 110, 90]);
}

#[test]
fn peer_between_its_band_and_its_trigger_is_relieved_by_hand_and_otherwise_listed() {
    let counts = [(0, 140, 1), (1, 115, 1), (2, 85, 1), (3, 80, 1), (4, 80, 1)];
    let mut fleet = Fleet::new(&[100; 5], &runs(counts));
    let listed = fleet.plan(due([0])).not_moved;
    assert!(
        listed
            .iter()
            .any(|one| (one.rule, one.measured, &one.peer) == (GuardrailRule::Trigger, 15, &Some(peer_id(1)))),
        "{listed:?}"
    );
    let plan = fleet.plan(Goal::Outliers);
    assert_eq!((percent_after(&plan, 1), plan.not_moved.len()), (110, 0));
    fleet.execute(&plan);
    assert_eq!(fleet.plan(Goal::Outliers).moves, []);
}

#[test]
fn fill_takes_other_shards_than_those_whose_move_has_failed() {
    let fleet = Fleet::new(&[100; 2], &runs([(0, 20, 1)]));
    let mut request = fleet.request(newcomers([1]));
    request.failed = fleet
        .plan_for(&request)
        .moves
        .into_iter()
        .map(|one| one.shard)
        .collect();
    let moves = fleet.plan_for(&request).moves;
    assert_eq!(moves.len(), 10);
    assert!(moves.iter().all(|planned| !request.failed.contains(&planned.shard)));
}
