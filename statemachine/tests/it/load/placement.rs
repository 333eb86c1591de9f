//! Repair, drain, creation, reshape and simulation go by the rebalancer's notion of load.

use meshkit_statemachine::{
    AdvancePlan, ApprovePlan, CreatePlan, DrainPeer,
    plan::{
        by_load::first_layout,
        reshape,
        simulate::{Node, Scenario, Simulation, Simulator},
    },
    presence::Condition,
    rebalance::planner::{PlanRequest, plan},
    record::{Attributes, PlanPurpose, Scope, StrategyKind},
};

use super::*;
use crate::shards::orders;

impl Leader {
    fn simulate(&mut self, scenario: &Scenario) -> Simulation {
        let loads = self.loads().smoothed;
        let mut stage = Simulator::new(self.mesh(), scenario, &loads).unwrap();
        stage
            .simulate(self.mesh(), self.mesh().namespace(&orders()).unwrap(), &|| true)
            .unwrap()
            .unwrap()
    }

    /// Returns the number of shards that each peer would own after a reshape to this selector.
    fn reshaped(&mut self, selector: &str) -> Vec<usize> {
        let loads = self.loads().smoothed;
        let namespace = self.mesh().namespace(&orders()).unwrap();
        let spec = NamespaceSpec {
            peers: selector.to_owned(),
            ..namespace.spec.clone()
        };
        let target = reshape::target(self.mesh(), namespace, &spec, &loads, &|| true).unwrap();
        let owned = |peer: &PeerLoad| {
            (0..spec.shards)
                .filter(|shard| target.owner(*shard) == Some(&peer.id))
                .count()
        };
        loads.peers().iter().map(owned).collect()
    }
}

#[test]
fn repair_does_not_refill_a_relieved_peer() {
    let repaired = |loads: &[u64]| {
        let mut leader = Leader::owning(&[10, 60, 60, 60]);
        leader.report(loads);
        leader.kill(3);
        leader.run_until_idle()
    };
    assert!(repaired(&[])[0] > 50, "by count, it receives most shards");
    assert_eq!(repaired(&[600; 4]), [30, 80, 80, 0]);
    assert_eq!(repaired(&[1_200, 600, 600, 600]), [10, 90, 90, 0]);
}

#[test]
fn drain_passes_over_a_peer_that_has_just_become_hot() {
    let mut leader = Leader::owning(&[12; 5]);
    for _ in 0..100 {
        leader.report(&[100; 5]);
    }
    leader.report(&[300]);
    leader.run(DrainPeer { id: peer_id(4) });
    assert_eq!(leader.run_until_idle(), [12, 16, 16, 16, 0]);
}

#[test]
fn placement_without_load_reports_is_that_of_the_strategy() {
    let mut leader = Leader::owning(&[10, 30, 20, 40]);
    leader.beat();
    leader.kill(3);
    let by_count = reconcile::round(
        leader.mesh(),
        leader.world.now_ms,
        &MoveBackoff::default(),
        &Loads::default(),
    );
    assert!(!by_count.is_idle());
    assert_eq!(leader.round(), by_count);
}

#[test]
fn busy_peer_receives_only_unserved_shards_that_no_other_peer_can_take() {
    for loads in [&[][..], &[10, 100, 100]] {
        let mut leader = Leader::owning(&[4, 4, 4]);
        leader.next[0].condition = Condition::Busy;
        leader.report(loads);
        leader.kill(2);
        assert_eq!(leader.run_until_idle(), [4, 8, 0]);
        leader.run(DrainPeer { id: peer_id(1) });
        assert_eq!(leader.run_until_idle(), [4, 8, 0]);
        leader.kill(1);
        assert_eq!(leader.run_until_idle(), [12, 0, 0]);
    }
}

#[test]
fn repair_prefers_the_holder_of_a_copy_while_it_has_room() {
    let mut leader = Leader::of(World::new(), 3, |_, _| {});
    leader.create("orders", &[20, 40, 40], |spec| spec.replicas = 1);
    leader.report(&[200, 405, 400]);
    leader.kill(0);
    assert_eq!(leader.run_until_idle(), [0, 54, 46]);
}

#[test]
fn repair_by_load_keeps_the_region_and_avoids_the_zones_of_copies() {
    let places = [("eu", "a"), ("eu", "b"), ("eu", "c"), ("eu", "b"), ("us", "d")];
    let mut leader = Leader::of(World::new(), 5, |peer, spec| {
        let (region, zone) = places[usize::from(peer)];
        (spec.region, spec.zone) = (region.into(), zone.into());
    });
    leader.create("orders", &[6, 6, 6, 0, 0], |spec| {
        (spec.strategy, spec.region, spec.replicas) = (StrategyKind::Locality, "eu".into(), 1)
    });
    leader.report(&[60, 60, 60, 0, 0]);
    leader.kill(0);
    assert_eq!(leader.run_until_idle(), [0, 9, 9, 0, 0]);
}

#[test]
fn drain_by_load_ends_as_simulated() {
    for replicas in [0, 1] {
        let mut leader = Leader::of(World::new(), 4, |_, _| {});
        leader.create("orders", &[40, 10, 30, 50], |spec| spec.replicas = replicas);
        leader.next[0].hottest = vec![hot(30, 150), hot(39, 90)];
        leader.report(&[500, 610, 420, 330]);
        let mut expected = leader.owners();
        for moved in leader
            .simulate(&Scenario {
                without: vec![peer_id(0)],
                ..Scenario::default()
            })
            .moved
        {
            expected[moved.shard as usize] = moved.to;
        }
        leader.run(DrainPeer { id: peer_id(0) });
        leader.run_until_idle();
        assert_eq!(leader.owners(), expected);
        assert!(leader.loads().recent.peers().iter().all(|peer| peer.percent() <= 110));
    }
}

#[test]
fn reshape_does_not_undo_moves_for_load() {
    let mut leader = Leader::of(World::new(), 3, |peer, spec| {
        spec.labels = Attributes::from([("old".into(), (peer == 2).to_string())])
    });
    leader.create("orders", &[10, 60, 60], |_| {});
    assert!(leader.reshaped("")[0] > 30, "by count, it is refilled");
    leader.report(&[600; 3]);
    assert_eq!(leader.reshaped(""), [10, 60, 60]);
    assert_eq!(leader.reshaped("old=false"), [40, 90, 0]);
}

#[test]
fn reshape_leaves_shards_in_their_cooldown_even_if_the_leader_has_no_reports() {
    let mut leader = Leader::owning(&[20, 20]);
    let loads = leader.report(&[300, 100]).recent;
    let body = plan(leader.mesh(), &loads, &PlanRequest::default());
    leader.run(CreatePlan {
        purpose: PlanPurpose::Load,
        namespace: None,
        body,
    });
    let id = leader.mesh().pending_plans().next().unwrap().id.clone();
    leader.run(ApprovePlan {
        id: id.clone(),
        scope: Scope::Operate,
    });
    for _ in 0..10 {
        if leader.mesh().executing_plans().next().is_some() {
            leader.run(AdvancePlan {
                id: id.clone(),
                throttle: None,
                unfit: [].into(),
            });
            leader.finish_moves();
        }
    }
    let balanced: Vec<u32> = leader
        .mesh()
        .shards_after(None)
        .filter_map(|shard| shard.balanced_ms.map(|_| shard.id.index))
        .collect();
    leader.heard.clear();
    let nodes = vec![Node {
        id: peer_id(0),
        weight: Some(10_000),
        region: None,
        zone: None,
    }];
    let scenario = Scenario {
        nodes,
        ..Scenario::default()
    };
    let returns_any = |leader: &mut Leader| {
        leader
            .simulate(&scenario)
            .moved
            .iter()
            .any(|moved| balanced.contains(&moved.shard))
    };
    assert!(!returns_any(&mut leader));
    leader.world.now_ms += 3_600_000;
    // Mesh time advances with the next command.
    leader.set("rebalance.band", 11);
    assert!(returns_any(&mut leader));
}

#[test]
fn reshape_and_simulation_still_fill_an_empty_peer_unless_it_is_busy() {
    let mut leader = Leader::owning(&[60, 60, 0]);
    leader.report(&[600, 600, 0]);
    assert!(leader.reshaped("")[2] >= 30);
    let nodes = vec![Node {
        id: peer_id(9),
        weight: None,
        region: None,
        zone: None,
    }];
    assert!(
        leader
            .simulate(&Scenario {
                nodes,
                ..Scenario::default()
            })
            .loads[&peer_id(9)]
            .1
            .owned
            >= 20
    );
    leader.next[2].condition = Condition::Busy;
    leader.beat();
    assert_eq!(leader.reshaped(""), [60, 60, 0]);
}

#[test]
fn new_namespace_passes_over_overloaded_and_busy_peers_unless_all_are_busy() {
    let mut leader = Leader::owning(&[4; 4]);
    let id = NamespaceId::new("search").unwrap();
    leader.run(CreateNamespace {
        id: id.clone(),
        spec: spec(40, 0, HandOff::Exclusive),
    });
    let receivers = |leader: &mut Leader| {
        let loads = leader.report(&[300, 100, 100, 100]).smoothed;
        let layout = first_layout(leader.mesh(), leader.mesh().namespace(&id).unwrap(), &loads);
        [0, 1, 2, 3].map(|peer| layout.map.owners.contains(&Some(peer)))
    };
    leader.next[1].condition = Condition::Busy;
    assert_eq!(receivers(&mut leader), [false, false, true, true]);
    leader
        .next
        .iter_mut()
        .for_each(|report| report.condition = Condition::Busy);
    assert_eq!(receivers(&mut leader), [true; 4]);
}
