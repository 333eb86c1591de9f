//! Each rule keeps shards in place, and is reported with its measured value, its limit and its retry time.

use meshkit_statemachine::{
    CordonPeer, HoldAction, HoldShard, NamespaceId, PatchPeer,
    presence::Condition,
    rebalance::planner::{self, Goal},
    record::{Guardrail, GuardrailRule as Rule, Health, MoveReason, NamespaceSpec, PlanBody, StrategyKind},
};

use super::fleet::{Fleet, due, newcomers, percent_after, runs};
use crate::{
    shards::{observe, orders, shard_id},
    world::{START_MS, peer_id},
};

/// Returns two peers at 150 % and 50 %. Eight moves bring them into their band, and ten make them equal.
fn lopsided() -> Fleet {
    Fleet::new(&[100; 2], &runs([(0, 30, 100), (1, 10, 100)]))
}

fn hit(peer: u8, rule: Rule, measured: u64, limit: u64) -> Guardrail {
    Guardrail::new(rule, measured, limit).for_peer(&peer_id(peer))
}

/// Returns a guardrail of peer 0 in the namespace `orders`.
fn orders_hit(rule: Rule, measured: u64, limit: u64) -> Guardrail {
    hit(0, rule, measured, limit).in_namespace(&orders())
}

#[track_caller]
fn assert_stops(plan: PlanBody, moves: usize, guardrail: Guardrail) {
    assert_eq!((plan.moves.len(), plan.not_moved), (moves, vec![guardrail]));
}

#[test]
fn smaller_plan_moves_of_mesh_and_namespace_holds() {
    let mut fleet = lopsided();
    fleet.set_policy(|policy| policy.plan_moves = Some(5));
    assert_stops(fleet.plan(due([0])), 5, orders_hit(Rule::PlanMoves, 5, 5));
    fleet.set("rebalance.plan_moves", 3);
    assert_stops(fleet.plan(due([0])), 3, hit(0, Rule::PlanMoves, 3, 3));
}

#[test]
fn namespace_with_wider_thresholds_moves_less_for_load_but_still_fills() {
    let mut fleet = lopsided();
    fleet.set_policy(|policy| (policy.trigger_percent, policy.band_percent) = (Some(40), Some(30)));
    assert_stops(fleet.plan(due([0])), 4, orders_hit(Rule::NamespaceTrigger, 30, 30));
    fleet.set_policy(|policy| policy.trigger_percent = Some(60));
    assert_stops(fleet.plan(due([0])), 0, orders_hit(Rule::NamespaceTrigger, 50, 60));
    assert_eq!(fleet.plan(newcomers([1])).moves.len(), 10);
}

#[test]
fn disabled_namespace_moves_neither_for_load_nor_for_newcomers() {
    let mut fleet = lopsided();
    fleet.set_policy(|policy| policy.enabled = false);
    let guardrail = orders_hit(Rule::NamespaceDisabled, 0, 1);
    assert_stops(fleet.plan(due([0])), 0, guardrail.clone());
    assert_stops(fleet.plan(newcomers([1])), 0, guardrail.for_peer(&peer_id(1)));
}

#[test]
fn closed_window_stops_load_plans_until_it_opens_but_not_fills() {
    let mut fleet = lopsided();
    fleet.set_policy(|policy| policy.window = "Tue 23:00-23:30".into());
    // The mesh starts on a Tuesday at 22:13:20.
    let opens_ms = START_MS + (46 * 60 + 40) * 1_000;
    assert_stops(fleet.plan(due([0])), 0, orders_hit(Rule::Window, 0, 1).until(opens_ms));
    assert_eq!(fleet.plan(newcomers([1])).moves.len(), 10);
    fleet.world.now_ms = opens_ms;
    assert_eq!(fleet.plan(due([0])).moves.len(), 8);
}

#[test]
fn cooldown_stops_load_plans_until_it_ends_but_not_fills() {
    let mut fleet = Fleet::new(&[100; 2], &runs([(1, 20, 100)]));
    let first = fleet.plan(Goal::Outliers);
    fleet.execute(&first);
    fleet
        .shard_loads
        .extend(first.moves.iter().map(|planned| (planned.shard.clone(), 300)));
    fleet.world.now_ms += 600_000;
    let guardrail = orders_hit(Rule::ShardRest, 600_000, 3_600_000).until(START_MS + 3_600_000);
    assert_stops(fleet.plan(due([0])), 0, guardrail);
    assert_eq!(fleet.plan(newcomers([1])).moves.len(), 3);
    fleet.world.now_ms = START_MS + 3_600_000;
    assert_eq!(fleet.plan(due([0])).moves.len(), 3);
}

#[test]
fn paused_shards_stay() {
    let mut fleet = lopsided();
    for index in 2..30 {
        fleet.run(HoldShard {
            id: shard_id(index),
            hold: HoldAction::Pause,
        });
    }
    assert_stops(fleet.plan(due([0])), 2, orders_hit(Rule::ShardHeld, 28, 0));
}

#[test]
fn shard_without_a_healthy_copy_stays() {
    let mut fleet = Fleet::new(&[100; 3], &vec![(0, 100, vec![2]); 30]);
    fleet.run(observe(&peer_id(2), Health::Alive, Health::Suspect));
    assert_stops(fleet.plan(due([0])), 0, orders_hit(Rule::HealthyCopies, 0, 1));
    fleet.set_policy(|policy| policy.healthy_copies_min = 0);
    assert!(!fleet.plan(due([0])).moves.is_empty());
}

#[test]
fn owner_does_not_join_the_zone_of_a_copy() {
    let fleet = Fleet::of_peers(&[100; 3], |peer, spec| spec.zone = format!("z{}", peer.min(1)));
    let fleet = fleet.with_namespace("orders", &vec![(0, 100, vec![1]); 30], |_| ());
    assert_stops(fleet.plan(due([0])), 11, hit(0, Rule::Zone, 2, 1));
}

#[test]
fn shards_stay_within_their_selector_and_preferred_region() {
    let selects: fn(&mut NamespaceSpec) = |spec| spec.peers = "number=0".into();
    let prefers: fn(&mut NamespaceSpec) = |spec| (spec.strategy, spec.region) = (StrategyKind::Locality, "r0".into());
    for (edit, rule) in [(selects, Rule::Selector), (prefers, Rule::Region)] {
        let fleet = Fleet::of_peers(&[100; 2], |peer, spec| {
            spec.region = format!("r{peer}");
            spec.labels = [("number".into(), peer.to_string())].into();
        })
        .with_namespace("orders", &runs([(0, 30, 100)]), edit)
        .with_namespace("carts", &runs([(0, 2, 100), (1, 8, 100)]), |_| ());
        assert_stops(fleet.plan(due([0])), 2, orders_hit(rule, 0, 1));
    }
}

#[test]
fn plan_for_one_namespace_moves_no_other() {
    let fleet = lopsided().with_namespace("carts", &runs([(0, 2, 100)]), |_| ());
    let mut request = fleet.request(due([0]));
    request.namespace = Some(NamespaceId::new("carts").unwrap());
    assert_stops(fleet.plan_for(&request), 2, orders_hit(Rule::OtherNamespace, 0, 1));
}

#[test]
fn plan_for_some_peers_covers_only_their_pool_and_counts_all_their_shards() {
    let mut fleet = Fleet::of_peers(&[100; 4], |peer, spec| {
        spec.labels = [("pool".into(), (peer / 2).to_string())].into();
    })
    .with_namespace("orders", &runs([(0, 20, 100)]), |spec| spec.peers = "pool=0".into())
    .with_namespace("carts", &runs([(2, 20, 100), (3, 2, 100)]), |spec| {
        spec.peers = "pool=1".into()
    });
    let shards_before = |fleet: &Fleet| {
        let plan = planner::plan(fleet.mesh(), &fleet.loads(), &fleet.request(newcomers([1])));
        Vec::from_iter(plan.before.iter().map(|share| (share.peer.clone(), share.shards)))
    };
    assert_eq!(shards_before(&fleet), [(peer_id(0), 20), (peer_id(1), 0)]);
    // Peer 3 changes pools, and keeps its shards for now.
    fleet.run(PatchPeer {
        id: peer_id(3),
        labels: [("pool".into(), "0".into())].into(),
        metadata: Default::default(),
        remove_labels: Vec::new(),
        remove_metadata: Vec::new(),
    });
    assert_eq!(
        shards_before(&fleet),
        [(peer_id(0), 20), (peer_id(1), 0), (peer_id(3), 2)]
    );
}

#[test]
fn count_max_is_kept_by_swaps_within_moved_permille_max() {
    let plan = |moved_permille_max| {
        let shards = runs([(0, 10, 100), (1, 30, 10)]);
        let fleet = Fleet::of_peers(&[100; 2], |_, _| ());
        fleet
            .with_namespace("orders", &shards, |spec| {
                spec.policy.moved_permille_max = moved_permille_max
            })
            .plan(due([0]))
    };
    let reasons: Vec<MoveReason> = plan(100).moves.iter().map(|planned| planned.reason).collect();
    assert_eq!(reasons, [MoveReason::SwapOut, MoveReason::SwapBack].repeat(4));
    assert_stops(plan(50), 4, hit(0, Rule::CountMax, 155, 150));
}

#[test]
fn moved_permille_max_limits_only_moves_that_make_room() {
    let fleet = |shards: &[_], limit| {
        let peers = Fleet::of_peers(&[100; 2], |_, _| ());
        peers.with_namespace("orders", &runs(shards.to_vec()), |spec| {
            spec.policy.moved_permille_max = limit
        })
    };
    assert_eq!(percent_after(&fleet(&[(0, 40, 100)], 0).plan(Goal::Outliers), 0), 110);
    assert_eq!(percent_after(&fleet(&[(0, 40, 100)], 0).plan(newcomers([1])), 1), 100);
    let coarse = [(0, 4, 400), (1, 2, 200)];
    assert_stops(
        fleet(&coarse, 0).plan(due([0])),
        1,
        orders_hit(Rule::MovedShare, 166, 0),
    );
    assert_eq!(percent_after(&fleet(&coarse, 200).plan(due([0])), 0), 100);
}

#[test]
fn swap_whose_first_half_does_harm_is_not_planned() {
    let fleet = Fleet::of_peers(&[100; 2], |_, _| ());
    let shards = runs([(0, 2, 600), (1, 2, 400)]);
    let fleet = fleet.with_namespace("orders", &shards, |spec| spec.policy.moved_permille_max = 1_000);
    assert_stops(fleet.plan(due([0])), 0, hit(0, Rule::NoRoom, 140, 110));
}

#[test]
fn newcomer_beside_a_single_shard_is_told_that_it_does_not_fit() {
    let fleet = Fleet::new(&[100; 2], &runs([(0, 1, 100)]));
    assert_stops(fleet.plan(newcomers([1])), 0, hit(1, Rule::NoRoom, 200, 110));
}

#[test]
fn moves_below_the_least_gain_are_not_planned() {
    let mut fleet = Fleet::new(&[100; 2], &runs([(0, 2, 6_000), (0, 2, 10), (1, 2, 4_000)]));
    assert_stops(fleet.plan(due([0])), 0, hit(0, Rule::Gain, 1, 7));
    fleet.set("rebalance.gain", 0);
    assert_eq!(fleet.plan(due([0])).moves.len(), 2);
}

#[test]
fn avoided_busy_and_cordoned_peers_receive_nothing() {
    let mut fleet = lopsided();
    let mut request = fleet.request(due([1]));
    request.avoided.insert(peer_id(1), START_MS + 5_000);
    request.wall_ms = 1_000;
    assert_stops(fleet.plan_for(&request), 0, hit(1, Rule::Avoided, 0, 1).until(6_000));
    fleet.report(1).condition = Condition::Busy;
    assert_stops(fleet.plan(newcomers([1])), 0, hit(1, Rule::Busy, 0, 1));
    assert_stops(fleet.plan(due([0])), 0, hit(0, Rule::NoTarget, 0, 1));
    fleet.run(CordonPeer { id: peer_id(1) });
    assert_stops(fleet.plan(due([1])), 0, hit(1, Rule::Unavailable, 0, 1));
}
