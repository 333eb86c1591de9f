//! Attribution of reports to shards, smoothing, shares and pools.

use meshkit_statemachine::{
    DeleteNamespace, DeregisterPeer, SetRebalancer,
    load::{Exclusion, LATENCY_P99_US, LoadUnit},
    presence::Condition,
    record::{Attributes, Findings, Newcomer, RebalancerState, StrategyKind},
};

use super::*;
use crate::shards::{finish, orders};

#[test]
fn hottest_shards_get_their_load_and_the_rest_is_split_evenly() {
    let mut leader = Leader::owning(&[3, 2]);
    leader.next[0].hottest = vec![hot(1, 700)];
    let Snapshots { recent, smoothed } = leader.report(&[900, 100]);
    assert_eq!(recent.pools()[0].unit, LoadUnit::Load);
    assert_eq!(shard_loads(&recent, 5), [100, 700, 100, 50, 50]);
    assert_eq!(peer_loads(&recent), [900, 100]);
    assert_eq!(recent.peers()[0].percent(), 180);
    assert_eq!(recent, smoothed);
}

#[test]
fn shares_follow_capacity() {
    let mut leader = Leader::owning(&[7, 7, 7]);
    for (report, capacity) in leader.next.iter_mut().zip([100, 200, 400]) {
        (report.load, report.capacity) = (70, capacity);
    }
    let loads = leader.beat().recent;
    assert_eq!(shares(&loads), [30, 60, 120]);
    assert_eq!(loads.peers()[2].count_share, 12);
}

#[test]
fn pool_counts_shards_by_weight_if_it_is_idle_or_an_owner_reports_no_capacity() {
    let mut leader = Leader::of(World::new(), 2, |peer, spec| {
        spec.weight = [100, 300][usize::from(peer)]
    });
    leader.create("orders", &[4, 4], |_| {});
    for reported in [&[500][..], &[0, 0]] {
        let loads = leader.report(reported).recent;
        assert_eq!(loads.pools()[0].unit, LoadUnit::Shards);
        assert_eq!((peer_loads(&loads), shares(&loads)), (vec![4, 4], vec![2, 6]));
    }
}

#[test]
fn estimates_stand_in_for_30_s_while_a_new_owner_reports_no_load() {
    let mut leader = Leader::owning(&[2, 2, 0]);
    leader.report(&[600, 200]);
    leader.move_shard(2, 2);
    for _ in 1..12 {
        let loads = leader.report(&[600, 100]).smoothed;
        assert_eq!(loads.pools()[0].unit, LoadUnit::Load);
        assert_eq!(peer_loads(&loads), [600, 100, 100]);
    }
    assert_eq!(leader.beat().smoothed.pools()[0].unit, LoadUnit::Shards);
}

#[test]
fn first_report_of_a_new_owner_does_not_replace_its_smoothed_estimates() {
    let mut leader = Leader::owning(&[2, 2, 0]);
    leader.report(&[600, 200]);
    leader.move_shard(2, 2);
    leader.report(&[600, 100]);
    let loads = leader.report(&[600, 100, 20]);
    assert_eq!(peer_loads(&loads.recent), [600, 100, 20]);
    assert_eq!(peer_loads(&loads.smoothed), [600, 100, 100]);
}

#[test]
fn weights_stand_for_capacity_if_peers_report_the_default_one() {
    let mut leader = Leader::of(World::new(), 2, |peer, spec| {
        spec.weight = [400, 100][usize::from(peer)]
    });
    leader.create("orders", &[8, 2], |_| {});
    for (report, load) in leader.next.iter_mut().zip([800, 200]) {
        (report.load, report.capacity) = (load, statemachine_rules::CAPACITY_DEFAULT);
    }
    assert_eq!(shares(&leader.beat().recent), [800, 200]);
}

#[test]
fn empty_dead_leaving_and_never_heard_peers_do_not_force_counting() {
    let mut leader = Leader::owning(&[2, 2, 0, 2, 2]);
    leader.kill(3);
    leader.next[4].condition = Condition::Leaving;
    leader.run(register(5));
    assert_eq!(shares(&leader.report(&[200, 100]).recent), [100, 100, 100, 0, 0, 0]);
}

#[test]
fn new_leader_assumes_average_shards_for_a_peer_it_has_not_heard() {
    let mut leader = Leader::owning(&[2, 2, 4]);
    leader.next.pop();
    let loads = leader.report(&[300, 100]).recent;
    assert!(!loads.is_complete());
    assert_eq!(peer_loads(&loads), [300, 100, 400]);
    assert_eq!(loads.peers()[2].exclusion, Some(Exclusion::NoReport));
}

#[test]
fn estimate_travels_with_the_shard_and_outdated_reports_are_ignored() {
    let mut leader = Leader::owning(&[3, 0]);
    leader.next[0].hottest = vec![hot(1, 700)];
    let seen = leader.mesh().position().revision;
    leader.next.iter_mut().for_each(|report| report.seen_revision = seen);
    leader.report(&[900, 0]);
    // This report arrives before the move, but is first sampled after it.
    let unsampled = Report {
        load: 950,
        capacity: 1_000,
        ..Report::default()
    };
    leader.heard.insert(
        peer_id(0),
        Arc::new(HeartbeatState::new(leader.world.now_ms, unsampled)),
    );
    leader.move_shard(1, 1);
    for loads in [leader.loads(), leader.beat()] {
        assert_eq!(peer_loads(&loads.recent), [200, 700]);
        assert_eq!(peer_loads(&loads.smoothed), [200, 700]);
    }
    // A peer that never advances its revision is believed in the end.
    assert_eq!(peer_loads(&leader.report(&[250, 600]).recent), [250, 600]);
}

#[test]
fn low_reports_right_after_a_move_do_not_make_the_target_look_empty() {
    let mut leader = Leader::owning(&[2, 0]);
    leader.report(&[1_000, 0]);
    leader.move_shard(1, 1);
    for warming_up in [100, 300, 500] {
        assert_eq!(peer_loads(&leader.report(&[500, warming_up]).smoothed), [500, 500]);
    }
}

#[test]
fn shards_of_a_peer_that_died_before_measuring_them_count_as_average() {
    let mut leader = Leader::of(World::new(), 3, |_, _| {});
    leader.report(&[0; 3]);
    leader.create("orders", &[10; 3], |_| {});
    leader.next.pop();
    for _ in 0..5 {
        leader.report(&[10, 10]);
    }
    leader.kill(2);
    assert_eq!(leader.run_until_idle(), [15, 15, 0]);
    assert_eq!(peer_loads(&leader.loads().smoothed), [15, 15, 0]);
}

#[test]
fn smoothing_removes_noise_ignores_a_spike_and_follows_a_lasting_step() {
    let mut leader = Leader::owning(&[4, 4]);
    for beat in 0..400 {
        let smoothed = peer_loads(&leader.report(&[700 + beat * 373 % 601, 1_000]).smoothed)[0];
        assert!(
            beat < 20 || (970..=1_030).contains(&smoothed),
            "{smoothed} at beat {beat}"
        );
    }
    let spike = leader.report(&[3_000]).smoothed;
    assert!(peer_loads(&spike)[0] < 1_060);
    leader.beat();
    assert_eq!(peer_loads(&leader.beat().smoothed)[0], 3_000);
}

#[test]
fn small_change_is_followed_by_a_sixteenth_in_ten_seconds_however_often_it_is_observed() {
    let mut leader = Leader::owning(&[4, 4]);
    for _ in 0..100 {
        leader.report(&[1_000, 1_000]);
    }
    for _ in 0..4 {
        assert_eq!(leader.report(&[1_320]), leader.loads());
    }
    assert_eq!(peer_loads(&leader.loads().smoothed), [1_020, 1_000]);
}

#[test]
fn selectors_and_preferred_regions_separate_pools_and_a_common_namespace_joins_them() {
    let mut leader = Leader::of(World::new(), 4, |peer, spec| {
        spec.region = ["eu", "us"][usize::from(peer / 2)].to_owned();
        spec.labels = Attributes::from([("site".into(), spec.region.clone())]);
    });
    leader.create("orders", &[2, 2], |spec| spec.peers = "site=eu".into());
    leader.create("search", &[0, 0, 1, 3], |spec| {
        (spec.strategy, spec.region) = (StrategyKind::Locality, "us".into())
    });
    assert_eq!(shares(&leader.report(&[30, 10]).recent), [20, 20, 2, 2]);
    assert_eq!(shares(&leader.report(&[30, 10, 900, 700]).recent), [20, 20, 800, 800]);
    leader.create("common", &[1], |_| {});
    assert_eq!(shares(&leader.beat().recent), [410; 4]);
}

#[test]
fn newcomer_share_grows_with_its_ramp_but_is_never_far_below_its_load() {
    let mut leader = Leader::owning(&[15, 15, 0]);
    leader.beat();
    let since_ms = leader.world.now_ms;
    let newcomers = [1, 2]
        .map(|peer| Newcomer {
            peer: peer_id(peer),
            since_ms,
        })
        .into();
    leader.run(SetRebalancer {
        version: 0,
        state: RebalancerState::Steady,
        findings: Findings {
            newcomers,
            ..Findings::default()
        },
    });
    for expected in [[15, 15, 0], [12, 12, 6], [10, 10, 10]] {
        let loads = leader.loads().smoothed;
        assert_eq!(shares(&loads), expected);
        assert_eq!(displayed(&loads, |peer| peer.full_share), [10; 3]);
        leader.world.now_ms += 30_000;
    }
}

#[test]
fn long_running_estimator_agrees_with_a_fresh_one_after_peers_and_namespaces_changed() {
    let mut leader = Leader::owning(&[150, 150, 150]);
    let compare = |leader: &mut Leader| {
        let kept = leader.report(&[300, 500, 700]).recent;
        let fresh = Estimator::default().observe(leader.mesh(), &leader.heard, &leader.scorers, leader.world.now_ms);
        assert_eq!(kept, fresh.recent);
    };
    compare(&mut leader);
    // Its id sorts between the others.
    leader.run(register(10));
    compare(&mut leader);
    for index in (0..300).step_by(37) {
        leader.move_shard(index, 2);
        compare(&mut leader);
    }
    leader.create("search", &[1, 2, 3], |_| {});
    compare(&mut leader);
    leader.run(DeleteNamespace {
        id: orders(),
        forced: true,
    });
    let operation = leader.mesh().running_operations().next().unwrap().id.clone();
    leader.run(ShapeNamespace {
        operation,
        done: 0,
        placements: Vec::new(),
    });
    leader.loads();
    leader.world.now_ms += 3_600_000;
    if leader.mesh().namespace(&orders()).is_some() {
        finish(&mut leader.world, 500);
    }
    compare(&mut leader);
}

#[test]
fn batch_of_unowned_shards_does_not_disturb_other_namespaces() {
    let mut leader = Leader::owning(&[2, 2]);
    // It sorts before `orders`.
    let id = NamespaceId::new("carts").unwrap();
    leader.run(CreateNamespace {
        id: id.clone(),
        spec: spec(8, 0, HandOff::Exclusive),
    });
    leader.report(&[30, 10]);
    let operation = leader.mesh().namespace(&id).unwrap().operation.clone().unwrap();
    let unowned = Placement {
        owner: None,
        replicas: Vec::new(),
    };
    leader.run(ShapeNamespace {
        operation,
        done: 0,
        placements: vec![unowned; 4],
    });
    assert_eq!(peer_loads(&leader.report(&[20, 60]).recent), [20, 60]);
}

#[test]
fn peers_that_come_and_go_change_no_estimate_of_the_others() {
    let [mut calm, mut busy] = [(); 2].map(|()| Leader::owning(&[4; 5]));
    // Its id comes first, so it shifts the index of every other peer.
    let guest = PeerId::new("a").unwrap();
    for beat in 0..40_u64 {
        let Command::RegisterPeer(mut registration) = register(9) else {
            unreachable!()
        };
        registration.id = guest.clone();
        let command: Command = match beat % 2 {
            0 => registration.into(),
            _ => DeregisterPeer { id: guest.clone() }.into(),
        };
        busy.world.run(command).unwrap();
        let [expected, found] = [&mut calm, &mut busy].map(|leader| {
            for (peer, report) in (0..).zip(&mut leader.next) {
                // The first peer is erratic, and the last is slow now and then.
                report.load = if peer == 0 {
                    beat % 2 * 900_000
                } else {
                    300 + peer * beat
                };
                report.capacity = 1_000 + peer * beat * 10;
                let latency_us = if peer == 4 && beat % 3 == 0 { 50_000 } else { 1_000 };
                report.telemetry.insert(LATENCY_P99_US.to_owned(), latency_us);
            }
            leader.beat().smoothed
        });
        for peer in expected.peers() {
            assert_eq!(found.peer(&peer.id), Some(peer), "at heartbeat {beat}");
        }
    }
}
