//! The leader's side of a hand-over.

use meshkit_statemachine::{
    DrainPeer, HoldAction, HoldShard,
    load::ERRORS_PERMILLE,
    plan::hand_over::is_stuck,
    presence::{Condition, ReplicatedHealth, Table, Terms},
    record::{MoveCause, StrategyKind},
};

use super::*;

impl Leader {
    /// Creates a namespace that prefers the region of peers 0 and 1. Peer 2 is in another region.
    fn in_two_regions(loads: &[u64]) -> Self {
        let mut leader = Self::of(World::new(), 3, |peer, spec| {
            spec.region = if peer < 2 { "eu" } else { "us" }.into();
        });
        leader.create("orders", &[3, 3, 0], |spec| {
            (spec.strategy, spec.region) = (StrategyKind::Locality, "eu".into());
        });
        leader.report(loads);
        leader
    }

    fn report_condition(&mut self, peer: usize, condition: Condition) {
        self.next[peer].condition = condition;
        self.beat();
    }

    fn is_stuck(&mut self, peer: u8) -> bool {
        let loads = self.loads().smoothed;
        is_stuck(self.mesh(), &loads, &peer_id(peer), |other| {
            Some(self.heard.get(other)?.report.condition)
        })
    }
}

#[test]
fn hand_over_spreads_shards_evenly_at_levels_2_and_3() {
    for (level, loads) in [(2, &[][..]), (3, &[]), (3, &[640; 5])] {
        let mut leader = Leader::of(World::at_level(level), 5, |_, _| {});
        leader.create("orders", &[64; 5], |_| {});
        leader.report(loads);
        assert!(leader.round().is_idle());
        leader.report_condition(2, Condition::HandingOver);
        assert_eq!(leader.round().begin[0].3, MoveCause::Drained);
        assert_eq!(leader.run_until_idle(), [80, 80, 0, 80, 80]);
    }
}

#[test]
fn hand_over_is_stuck_if_no_peer_is_ready_or_the_remaining_shards_are_paused() {
    let mut leader = Leader::owning(&[3, 3]);
    leader.run(HoldShard {
        id: shard_id(0),
        hold: HoldAction::Pause,
    });
    leader.report_condition(0, Condition::HandingOver);
    for condition in [Condition::Busy, Condition::HandingOver, Condition::Leaving] {
        leader.report_condition(1, condition);
        assert!(leader.is_stuck(0) && leader.round().is_idle(), "{condition:?}");
    }
    leader.report_condition(1, Condition::Ready);
    assert!(!leader.is_stuck(0));
    assert_eq!(leader.run_until_idle(), [1, 5]);
    assert!(leader.is_stuck(0));
}

#[test]
fn only_unserved_shards_leave_a_preferred_region_whose_peers_all_hand_over() {
    for loads in [&[][..], &[30, 30, 0]] {
        let mut leader = Leader::in_two_regions(loads);
        leader.report_condition(0, Condition::HandingOver);
        leader.report_condition(1, Condition::HandingOver);
        assert_eq!(leader.run_until_idle(), [3, 3, 0]);
        assert!(leader.is_stuck(0) && leader.is_stuck(1));
        leader.kill(0);
        assert_eq!(leader.run_until_idle(), [0, 3, 3]);
    }
}

#[test]
fn drain_of_the_last_peer_in_the_preferred_region_leaves_the_region() {
    for loads in [&[][..], &[30, 30, 0]] {
        let mut leader = Leader::in_two_regions(loads);
        leader.kill(0);
        leader.report_condition(1, Condition::HandingOver);
        leader.run(DrainPeer { id: peer_id(1) });
        assert!(!leader.is_stuck(1));
        assert_eq!(leader.run_until_idle(), [0, 0, 6]);
    }
}

#[test]
fn hand_over_is_stuck_if_the_preferred_region_has_no_ready_peer() {
    let mut leader = Leader::in_two_regions(&[]);
    leader.report_condition(0, Condition::HandingOver);
    leader.report_condition(1, Condition::Busy);
    assert!(leader.is_stuck(0) && leader.round().is_idle());
    leader.create("users", &[1], |_| {});
    assert!(
        !leader.is_stuck(0),
        "a namespace with the same selector has no preferred region"
    );
    assert_eq!(leader.round().begin.len(), 1);
}

#[test]
fn hand_over_is_stuck_if_the_other_peers_are_unfit_or_busy() {
    for (errors, is_stuck) in [(0, false), (900, true)] {
        let mut leader = Leader::owning(&[3, 3, 3]);
        leader.report_condition(2, Condition::Busy);
        leader.report_telemetry(ERRORS_PERMILLE, &[0, errors, 0]);
        leader.report_condition(0, Condition::HandingOver);
        assert_eq!((leader.is_stuck(0), leader.round().is_idle()), (is_stuck, is_stuck));
    }
}

#[test]
fn move_to_a_stopping_peer_is_cancelled() {
    for condition in [Condition::HandingOver, Condition::Leaving] {
        let mut leader = Leader::owning(&[2, 0]);
        leader.run(move_to(0, &peer_id(1)));
        assert!(leader.round().is_idle());
        leader.report_condition(1, condition);
        assert_eq!(leader.round().end[0].end, StepEnd::Cancelled);
    }
}

#[test]
fn peer_keeps_its_lease_while_handing_over_and_only_a_later_heartbeat_is_a_return() {
    let (terms, peer) = (Terms::default(), peer_id(0));
    let mut table = Table::new(terms, 0);
    let known = ReplicatedHealth {
        health: Health::Alive,
        since_ms: 0,
        departing: false,
        joined: None,
        may_serve: true,
        lease_ms: None,
    };
    let mut beat = |at_ms, condition| {
        assert_eq!(
            table.record_heartbeat(
                &peer,
                known,
                at_ms,
                Report {
                    condition,
                    ..Report::default()
                }
            ),
            terms.lease_ms
        );
        let heard = table.state_of(&peer).unwrap();
        (heard.report.condition, heard.returned.then_some(heard.ready_since_ms))
    };
    assert_eq!(beat(200, Condition::HandingOver), (Condition::HandingOver, None));
    assert_eq!(beat(100, Condition::Ready), (Condition::HandingOver, None));
    assert_eq!(beat(300, Condition::Ready), (Condition::Ready, Some(300)));
    assert_eq!(beat(400, Condition::Busy), (Condition::Busy, Some(300)));
}

#[test]
fn drain_and_hand_over_use_unfit_peers_only_if_no_fit_one_stays() {
    for (errors, expected) in [
        ([0, 900, 0], [0, 4, 8]),
        ([0, 900, 900], [0, 6, 6]),
        ([900; 3], [0, 6, 6]),
    ] {
        for is_drain in [true, false] {
            let mut leader = Leader::owning(&[4; 3]);
            leader.report_telemetry(ERRORS_PERMILLE, &errors);
            if is_drain {
                leader.run(DrainPeer { id: peer_id(0) });
            } else {
                leader.report_condition(0, Condition::HandingOver);
            }
            assert_eq!(leader.run_until_idle(), expected);
        }
    }
}
