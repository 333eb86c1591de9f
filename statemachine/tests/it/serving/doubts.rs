//! Outages about which a leader has only part of the evidence, as after an election.

use super::*;
use crate::shards::{end, move_to};

#[test]
fn time_without_nodes_stays_in_doubt_only_for_an_owner_that_is_not_heard_again() {
    let mut leader = Leader::new(2, Ownership::Exclusive);
    let lost_ms = leader.wall_ms();
    leader.world.now_ms += 60_000;
    leader.peers.clear();
    leader.elect();
    leader.restarted_after_ms = Some(lost_ms);
    leader.wait(1_000);
    leader.report(0);
    leader.wait(40_000);
    let replayed = [0, 1].map(|peer| leader.replay(leader.shard_of(peer), lost_ms + 30_000));
    assert_eq!(replayed, [None, Some(Cause::Unwatched)]);
}

#[test]
fn silent_owner_stays_uncertain_while_a_lease_of_a_former_setting_may_last() {
    let mut leader = Leader::new(1, Ownership::Exclusive);
    leader.former_lease_ms = Some(50_000);
    leader.peers.clear();
    set_health(&mut leader.world, 0, Health::Suspect);
    for (state, overdue) in [(State::Uncertain, 0), (State::Unserved, 2)] {
        leader.wait(40_000);
        assert_eq!(leader.overdue(), overdue);
        assert_eq!(
            [leader.sees(0), leader.follower_sees(0)].map(|seen| seen.unwrap().0),
            [state; 2]
        );
    }
}

#[test]
fn silent_owner_stays_uncertain_between_a_lowered_lease_and_the_next_pass() {
    let mut leader = Leader::new(1, Ownership::Exclusive);
    leader.peers.clear();
    set_health(&mut leader.world, 0, Health::Suspect);
    leader.wait(3_000);
    let lower = statemachine::SetConfig {
        set: [("presence.lease".to_owned(), 5_000)].into(),
        reset: Vec::new(),
    };
    run(&mut leader.world, lower);
    assert_eq!(leader.sees(0), Some((State::Uncertain, Cause::OwnerSilent, 8)));
}

#[test]
fn silence_right_after_an_outage_stays_uncertain_for_the_new_lease() {
    let mut leader = Leader::new(1, Ownership::Exclusive);
    leader.report(0).obstacles = vec![obstacle(ObstacleKind::NoLease)];
    leader.wait(20_000);
    leader.report(0).obstacles[0].lasted_ms = Some(20_000);
    leader.wait(PASS_MS);
    leader.peers.clear();
    leader.wait(5_000);
    set_health(&mut leader.world, 0, Health::Suspect);
    for (waited_ms, state) in [(1_000, State::Uncertain), (5_000, State::Unserved)] {
        leader.wait(waited_ms);
        assert_eq!(
            leader.sees(0).map(|seen| (seen.0, seen.1)),
            Some((state, Cause::OwnerSilent))
        );
    }
}

#[test]
fn stall_is_critical_only_once_requests_fail_and_outranks_the_move_before_it() {
    let mut leader = Leader::new(1, Ownership::Exclusive);
    for (kind, time_ms, overdue) in [
        (ObstacleKind::Starting, 1_000, 0),
        (ObstacleKind::Stalled, 60_000, 0),
        (ObstacleKind::Failing, 1_000, 2),
    ] {
        leader.report(0).obstacles = vec![obstacle(kind)];
        leader.wait(time_ms);
        assert_eq!((leader.sees(0).is_some(), leader.overdue()), (true, overdue));
    }
    leader.report(0).obstacles.clear();
    leader.wait(10_000);
    assert_eq!(leader.last_outage(), Some((Cause::ServiceStalled, 62)));
}

#[test]
fn ordinary_election_is_recorded_only_for_an_owner_that_turns_out_to_be_gone() {
    let mut leader = Leader::new(2, Ownership::Exclusive);
    let (lost_ms, index) = (leader.wall_ms(), leader.shard_of(1));
    leader.peers.remove(&1);
    leader.wait(4_000);
    leader.elect();
    leader.wait(5_000);
    assert_eq!(leader.versions, []);
    set_health(&mut leader.world, 1, Health::Suspect);
    leader.wait(1_000);
    set_health(&mut leader.world, 1, Health::Alive);
    let replayed = [leader.shard_of(0), index].map(|index| leader.replay(index, lost_ms));
    assert_eq!(replayed, [None, Some(Cause::OwnerSilent)]);
}

#[test]
fn late_suspicion_is_dated_back_although_the_leader_stalls_right_after_it() {
    let mut leader = Leader::new(1, Ownership::Affinity);
    let unsettled_ms = leader.wall_ms();
    leader.peers.clear();
    leader.unsettled_ms = Some(unsettled_ms);
    for _ in 0..4 {
        leader.elect();
        leader.wait(4_000);
    }
    set_health(&mut leader.world, 0, Health::Suspect);
    leader.world.now_ms += 1_000;
    leader.leaderless_ms = 400;
    leader.wait(3_000);
    set_health(&mut leader.world, 0, Health::Alive);
    assert_eq!(leader.replay(0, unsettled_ms + 1_000), Some(Cause::OwnerSilent));
}

#[test]
fn outage_of_the_control_plane_outlasts_a_stale_heartbeat_and_continues_in_a_slow_start() {
    let mut leader = Leader::new(1, Ownership::Exclusive);
    leader.restarted_after_ms = Some(leader.wall_ms());
    leader.world.now_ms += 30_000;
    leader.elect();
    leader.hears_retries = true;
    leader.wait(1_000);
    assert_eq!(leader.sees(0), Some((State::Uncertain, Cause::ControlPlaneDown, 0)));
    let lost = Obstacle {
        age_ms: 21_000,
        lasted_ms: Some(21_000),
        ..obstacle(ObstacleKind::NoLease)
    };
    leader.hears_retries = false;
    leader.report(0).obstacles = vec![lost, obstacle(ObstacleKind::Starting)];
    leader.wait(1_000);
    assert_eq!(leader.sees(0), Some((State::Unserved, Cause::Starting, 22)));
}

#[test]
fn long_outage_does_not_end_by_time_while_its_new_owner_is_unheard() {
    let mut leader = Leader::new(1, Ownership::Exclusive);
    leader.crash(0);
    leader.wait(12_000);
    start(&mut leader.world, 0);
    leader.wait(8_000);
    assert_eq!(leader.sees(0), Some((State::Uncertain, Cause::Starting, 20)));
}

#[test]
fn new_leader_doubts_the_shards_that_a_live_owner_has_not_seen() {
    let mut leader = Leader::new(2, Ownership::Exclusive);
    leader.report(1).seen_revision = statemachine::Revision(1);
    leader.elect();
    leader.wait(PASS_MS);
    let seen = [0, 1].map(|peer| {
        leader
            .sees(leader.shard_of(peer))
            .map(|(state, cause, _)| (state, cause))
    });
    assert_eq!(seen, [None, Some((State::Uncertain, Cause::Starting))]);
}

#[test]
fn doubt_about_unseen_shards_lasts_through_a_time_without_a_leader() {
    let mut leader = Leader::new(1, Ownership::Exclusive);
    leader.report(0).seen_revision = statemachine::Revision(1);
    leader.wait(20_000);
    let lost_ms = leader.wall_ms();
    leader.world.now_ms += 30_000;
    leader.elect();
    leader.restarted_after_ms = Some(lost_ms);
    leader.peers.clear();
    leader.wait(1_000);
    *leader.report(0) = Report::default();
    leader.wait(5_000);
    assert_eq!(
        (leader.replay(0, lost_ms + 3_000), leader.sees(0)),
        (Some(Cause::Starting), None)
    );
}

#[test]
fn silence_is_doubted_without_a_suspicion_if_other_peers_are_heard() {
    let mut leader = Leader::new(2, Ownership::Affinity);
    let index = leader.shard_of(1);
    leader.peers.clear();
    leader.wait(8_000);
    assert_eq!(leader.sees(index), None);
    leader.report(0);
    leader.wait(1_000);
    assert_eq!(leader.sees(index), Some((State::Uncertain, Cause::OwnerSilent, 9)));
}

#[test]
fn stop_of_an_earlier_shard_is_no_outage_of_the_one_that_has_its_number() {
    for (age_ms, cause) in [(3_000, Some(Cause::Moving)), (900_000, None)] {
        let mut leader = Leader::new(1, Ownership::Exclusive);
        leader.report(0).obstacles = vec![Obstacle {
            namespace: Some(orders()),
            shards: vec![0],
            age_ms,
            ..obstacle(ObstacleKind::Holding)
        }];
        leader.wait(1_000);
        assert_eq!(leader.sees(0).map(|(_, cause, _)| cause), cause);
    }
}

#[test]
fn new_leader_continues_an_outage_whose_latest_cause_was_not_stored() {
    let mut leader = Leader::new(1, Ownership::Exclusive);
    leader.report(0).obstacles = vec![obstacle(ObstacleKind::Stalled)];
    leader.wait(20_000);
    leader.report(0).obstacles = vec![obstacle(ObstacleKind::Starting)];
    leader.wait(1_000);
    leader.peers.clear();
    leader.elect();
    leader.wait(1_000);
    assert_eq!(leader.sees(0), Some((State::Uncertain, Cause::Starting, 22)));
    leader.report(0);
    leader.wait(1_000);
    assert_eq!(leader.sees(0), None);
}

#[test]
fn write_that_could_not_be_committed_does_not_wait_for_its_next_turn() {
    let mut leader = Leader::new(1, Ownership::Exclusive);
    let unwritten = leader.world.state.mesh.clone();
    leader.report(0).obstacles = vec![obstacle(ObstacleKind::Stalled)];
    leader.wait(2_000);
    let now = leader.world.state.mesh.stamp();
    assert_eq!(leader.observer.writes(&unwritten, now).len(), 0);
    leader.observer.retry_writes();
    assert_eq!(leader.observer.writes(&unwritten, now).len(), 1);
}

#[test]
fn change_that_waited_for_its_commit_through_several_stalls_is_doubted_from_its_proposal() {
    let mut leader = Leader::new(1, Ownership::Exclusive);
    let proposed_ms = leader.wall_ms();
    leader.report(0).seen_revision = leader.world.state.mesh.position().revision;
    let (stalled, report) = (leader.world.reload(), leader.report(0).clone());
    leader.crash(0);
    leader.restart(0);
    *leader.report(0) = report;
    let committed = mem::replace(&mut leader.world.state, stalled);
    leader.cannot_commit = true;
    for _ in 0..3 {
        leader.world.now_ms += 5_000;
        leader.leaderless_ms = 5_000;
        leader.wait(PASS_MS);
    }
    (leader.world.state, leader.cannot_commit) = (committed, false);
    leader.wait(3_000);
    assert_eq!(leader.replay(0, proposed_ms + 3_000), Some(Cause::Undelivered));
}

#[test]
fn change_that_a_lost_leader_never_delivered_is_an_outage_of_the_control_plane() {
    let mut leader = Leader::new(1, Ownership::Exclusive);
    leader.crash(0);
    leader.restart(0);
    let lost_ms = leader.wall_ms();
    leader.world.now_ms += 30_000;
    leader.elect();
    leader.restarted_after_ms = Some(lost_ms);
    leader.report(0).seen_revision = statemachine::Revision(1);
    leader.wait(1_000);
    *leader.report(0) = Report::default();
    leader.wait(5_000);
    assert_eq!(
        (leader.replay(0, lost_ms + 15_000), leader.sees(0)),
        (Some(Cause::Undelivered), None)
    );
}

#[test]
fn change_before_a_long_outage_stays_in_doubt_if_its_owner_catches_up_or_a_move_hides_it() {
    for has_moved in [false, true] {
        let mut leader = Leader::new(2, Ownership::Exclusive);
        leader.crash(0);
        leader.restart(0);
        let (lost_ms, index) = (leader.wall_ms(), leader.shard_of(0));
        leader.world.now_ms += 30_000;
        if has_moved {
            run(&mut leader.world, move_to(index, &peer_id(1)));
        }
        leader.elect();
        leader.restarted_after_ms = Some(lost_ms);
        for peer in [0, 1] {
            leader.report(peer).seen_revision = leader.world.state.mesh.position().revision;
        }
        leader.wait(5_000);
        let replayed = [index, leader.shard_of(1)].map(|index| leader.replay(index, lost_ms + 15_000));
        assert_eq!(replayed, [Some(Cause::Undelivered), None], "{has_moved}");
    }
}

#[test]
fn change_before_a_long_outage_is_not_doubted_if_its_owner_saw_it_within_a_short_lease() {
    for (lease_ms, cause) in [(10_000, None), (60_000, Some(Cause::Undelivered))] {
        let mut leader = Leader::new(1, Ownership::Exclusive);
        leader.crash(0);
        leader.restart(0);
        let (lost_ms, seen_revision) = (leader.wall_ms(), leader.world.state.mesh.position().revision);
        leader.world.now_ms += 90_000;
        leader.elect();
        leader.restarted_after_ms = Some(lost_ms);
        leader.report(0).seen_revision = seen_revision;
        leader.report(0).obstacles = vec![Obstacle {
            age_ms: 90_000 - lease_ms,
            seen_revision,
            ..obstacle(ObstacleKind::NoLease)
        }];
        leader.wait(1_000);
        leader.report(0).obstacles.clear();
        leader.wait(5_000);
        assert_eq!(leader.replay(0, lost_ms + 5_000), cause);
    }
}

#[test]
fn leader_admits_that_an_owner_is_late_after_an_ordinary_election() {
    let mut leader = Leader::new(2, Ownership::Exclusive);
    leader.peers.remove(&1);
    leader.elect();
    leader.wait(3_000);
    assert!(!leader.live.has_unheard);
    leader.wait(1_000);
    assert!(leader.live.has_unheard);
    leader.report(1);
    leader.wait(PASS_MS);
    assert!(!leader.live.has_unheard);
}

#[test]
fn leader_admits_at_once_that_an_owner_is_unheard_after_a_series_of_elections() {
    let mut leader = Leader::new(2, Ownership::Exclusive);
    leader.peers.remove(&1);
    leader.elect();
    leader.unsettled_ms = Some(leader.wall_ms() - 10_000);
    leader.wait(PASS_MS);
    assert!(leader.live.has_unheard);
}

#[test]
fn owner_that_has_just_joined_gets_the_usual_time_after_a_series_of_elections() {
    let mut leader = Leader::new(1, Ownership::Exclusive);
    leader.crash(0);
    start(&mut leader.world, 0);
    leader.world.now_ms += 6_000;
    leader.elect();
    leader.unsettled_ms = Some(leader.wall_ms() - 10_000);
    leader.wait(3_000);
    assert!(!leader.live.has_unheard);
    leader.wait(1_000);
    assert!(leader.live.has_unheard);
}

#[test]
fn unwatched_start_of_a_shard_that_is_gone_puts_its_owners_keys_in_doubt() {
    for (shard, cause) in [(1, None), (7, Some(Cause::Undelivered))] {
        let mut leader = Leader::new(1, Ownership::Exclusive);
        let lost_ms = leader.wall_ms();
        leader.world.now_ms += 20_000;
        leader.elect();
        leader.unsettled_ms = Some(lost_ms);
        leader.report(0).obstacles = vec![Obstacle {
            namespace: Some(orders()),
            shards: vec![shard],
            age_ms: 20_000,
            lasted_ms: Some(12_000),
            ..obstacle(ObstacleKind::Starting)
        }];
        leader.wait(1_000);
        assert_eq!(leader.replay(0, lost_ms + 5_000), cause);
    }
}

#[test]
fn peer_that_leaves_after_a_failure_is_stalled_and_unserved() {
    let mut leader = Leader::new(1, Ownership::Exclusive);
    leader.report(0).condition = Condition::Leaving;
    leader.wait(1_000);
    assert_eq!(leader.sees(0), Some((State::Unserved, Cause::OwnerLeft, 0)));
    leader.report(0).obstacles = vec![obstacle(ObstacleKind::Stalled)];
    leader.wait(3_000);
    assert_eq!(leader.sees(0), Some((State::Unserved, Cause::ServiceStalled, 3)));
}

#[test]
fn successor_withdraws_no_doubt_about_the_time_before_it_joined() {
    let mut leader = Leader::new(1, Ownership::Exclusive);
    let lost_ms = leader.wall_ms();
    leader.world.now_ms += 30_000;
    leader.crash(0);
    leader.restart(0);
    leader.world.now_ms += 6_000;
    leader.elect();
    (leader.leaderless_ms, leader.unsettled_ms) = (5_000, Some(lost_ms));
    leader.wait(3_000);
    let replayed = [15_000, 33_000].map(|after_ms| leader.replay(0, lost_ms + after_ms));
    assert_eq!(replayed, [Some(Cause::Unwatched), None]);
}

#[test]
fn probation_that_no_leader_continues_ends_with_the_last_leader() {
    let mut leader = Leader::new(1, Ownership::Exclusive);
    for _ in 0..2 {
        leader.crash(0);
        leader.wait(1_000);
        leader.restart(0);
        leader.wait(2_000);
    }
    assert_eq!(leader.follower_sees(0).unwrap().1, Cause::CrashLoop);
    let lost_ms = leader.wall_ms();
    leader.world.now_ms += 20_000;
    leader.elect();
    leader.restarted_after_ms = Some(lost_ms);
    leader.wait(5_000);
    assert_eq!(leader.replay(0, lost_ms + 10_000), None);
}

#[test]
fn obstacle_ends_with_the_last_leader_although_its_owner_is_heard_before_the_first_pass() {
    let mut leader = Leader::new(1, Ownership::Affinity);
    leader.report(0).obstacles = vec![obstacle(ObstacleKind::Starting)];
    leader.wait(5_000);
    let lost_ms = leader.wall_ms();
    leader.world.now_ms += 30_000;
    leader.elect();
    leader.restarted_after_ms = Some(lost_ms);
    *leader.report(0) = Report::default();
    leader.wait(5_000);
    let replayed = [lost_ms - 1_000, lost_ms + 15_000].map(|at_ms| leader.replay(0, at_ms));
    assert_eq!(replayed, [Some(Cause::Starting), None]);
}

#[test]
fn pause_that_a_short_lived_leader_saw_is_only_doubted_after_that_leader() {
    let mut leader = Leader::new(1, Ownership::Exclusive);
    let unsettled_ms = leader.wall_ms();
    (leader.is_paused, leader.cut_ms) = (true, Some(unsettled_ms));
    leader.wait(4_000);
    assert_eq!(leader.follower_sees(0).unwrap().1, Cause::LeasesPaused);
    leader.world.now_ms += 20_000;
    leader.elect();
    (leader.restarted_after_ms, leader.is_paused) = (Some(unsettled_ms), false);
    leader.wait(5_000);
    assert_eq!(leader.replay(0, unsettled_ms + 15_000), Some(Cause::Undelivered));
}

#[test]
fn long_pause_of_leases_ends_only_once_the_owner_is_heard() {
    let mut leader = Leader::new(1, Ownership::Exclusive);
    leader.is_paused = true;
    leader.wait(12_000);
    leader.is_paused = false;
    leader.peers.clear();
    leader.wait(2_000);
    assert_eq!(leader.sees(0), Some((State::Uncertain, Cause::Starting, 13)));
    leader.report(0);
    leader.wait(PASS_MS);
    assert_eq!(leader.sees(0), None);
}

#[test]
fn survivor_cannot_vouch_for_an_unwatched_part_of_the_pause() {
    let doubted = Some(Cause::Undelivered);
    for (is_paused, cut_age_ms, cause) in [(false, 20_000, None), (true, 20_000, doubted), (false, 0, doubted)] {
        let mut leader = Leader::new(1, Ownership::Affinity);
        let lost_ms = leader.wall_ms();
        leader.world.now_ms += 30_000;
        leader.elect();
        (leader.restarted_after_ms, leader.is_paused) = (Some(lost_ms), is_paused);
        leader.cut_ms = Some(lost_ms - cut_age_ms);
        leader.wait(5_000);
        assert_eq!(leader.replay(0, lost_ms + 15_000), cause);
    }
}

#[test]
fn suspicion_that_followed_the_end_of_a_lease_does_not_blame_the_peer() {
    for (age_ms, cause) in [(5_000, Cause::LeaseExpired), (15_000, Cause::ControlPlaneDown)] {
        let mut leader = Leader::new(1, Ownership::Exclusive);
        set_health(&mut leader.world, 0, Health::Suspect);
        leader.world.now_ms += 10_000;
        leader.elect();
        leader.report(0).obstacles = vec![Obstacle {
            age_ms,
            ..obstacle(ObstacleKind::NoLease)
        }];
        leader.wait(PASS_MS);
        set_health(&mut leader.world, 0, Health::Alive);
        assert_eq!(leader.sees(0).unwrap().1, cause);
    }
}

#[test]
fn death_that_followed_a_new_lease_does_not_blame_the_peer_for_the_old_one() {
    for (lasted_ms, cause) in [(25_000, Cause::LeaseExpired), (10_000, Cause::ControlPlaneDown)] {
        let mut leader = Leader::new(1, Ownership::Exclusive);
        let lost_ms = leader.wall_ms();
        leader.world.now_ms += 20_000;
        set_health(&mut leader.world, 0, Health::Suspect);
        set_health(&mut leader.world, 0, Health::Dead);
        leader.world.now_ms += 10_000;
        leader.elect();
        leader.wait(PASS_MS);
        set_health(&mut leader.world, 0, Health::Alive);
        leader.report(0).obstacles = vec![Obstacle {
            age_ms: 30_000,
            lasted_ms: Some(lasted_ms),
            ..obstacle(ObstacleKind::NoLease)
        }];
        leader.wait(3_000);
        assert_eq!(leader.replay(0, lost_ms + 8_000), Some(cause));
    }
}

#[test]
fn change_that_a_stalled_leader_commits_after_its_first_pass_is_doubted() {
    let mut leader = Leader::new(1, Ownership::Affinity);
    let (lost_ms, stalled) = (leader.wall_ms(), leader.world.state.clone());
    leader.crash(0);
    leader.restart(0);
    let committed = mem::replace(&mut leader.world.state, stalled);
    leader.report(0).seen_revision = leader.world.state.mesh.position().revision;
    leader.world.now_ms += 20_000;
    leader.leaderless_ms = 20_000;
    leader.wait(PASS_MS);
    leader.world.state = committed;
    leader.wait(3_000);
    assert_eq!(leader.replay(0, lost_ms + 15_000), Some(Cause::Undelivered));
}

#[test]
fn doubt_about_a_lost_owner_reaches_back_past_a_leader_that_recorded_nothing() {
    let mut leader = Leader::new(2, Ownership::Exclusive);
    let lost_ms = leader.wall_ms();
    leader.world.now_ms += 60_000;
    leader.peers.remove(&1);
    leader.elect();
    (leader.unrecorded_ms, leader.restarted_after_ms) = (Some(lost_ms), Some(lost_ms + 30_000));
    leader.wait(3_000);
    let replayed = [0, 1].map(|peer| leader.replay(leader.shard_of(peer), lost_ms + 10_000));
    assert_eq!(replayed, [None, Some(Cause::Unwatched)]);
}

#[test]
fn only_a_long_outage_leaves_its_namespace_recovering() {
    for (length_ms, expected) in [(4_000, [false, false]), (6_000, [true, false])] {
        let mut leader = Leader::new(1, Ownership::Exclusive);
        leader.report(0).obstacles = vec![obstacle(ObstacleKind::Stalled)];
        leader.wait(length_ms);
        leader.report(0).obstacles.clear();
        let is_recovering = [5_500, PASS_MS].map(|time_ms| {
            leader.wait(time_ms);
            leader.live.recovering.contains(&orders())
        });
        assert_eq!((is_recovering, leader.sees(0)), (expected, None));
    }
}

#[test]
fn long_wait_for_a_first_owner_leaves_its_namespace_recovering() {
    for (length_ms, expected) in [(3_000, [false, false]), (6_000, [true, false])] {
        let mut leader = Leader {
            world: World::new(),
            ..Leader::default()
        };
        run(&mut leader.world, create(2, 0));
        finish(&mut leader.world, 500);
        leader.restart(0);
        leader.wait(length_ms);
        repair(&mut leader.world);
        let is_recovering = [5_000, 1_000].map(|time_ms| {
            leader.wait(time_ms);
            leader.live.recovering.contains(&orders())
        });
        assert_eq!((is_recovering, leader.sees(0)), (expected, None));
    }
}

#[test]
fn outage_that_may_have_begun_without_a_leader_counts_at_once() {
    for (leaderless_ms, is_recovering) in [(1_000, false), (6_000, true)] {
        let mut leader = Leader::new(1, Ownership::Exclusive);
        leader.elect();
        leader.leaderless_ms = leaderless_ms;
        leader.report(0).obstacles = vec![obstacle(ObstacleKind::Starting)];
        leader.wait(1_000);
        assert_eq!(leader.live.recovering.contains(&orders()), is_recovering);
    }
}

#[test]
fn short_outage_has_a_recovery_if_its_start_may_be_hidden() {
    let starting = vec![obstacle(ObstacleKind::Starting)];
    for (leaderless_ms, obstacles, is_recovering) in [
        (6_000, starting.clone(), true),
        (6_000, Vec::new(), false),
        (1_000, starting, false),
    ] {
        let mut leader = Leader::new(1, Ownership::Exclusive);
        leader.world.now_ms += leaderless_ms;
        leader.elect();
        (leader.leaderless_ms, leader.hears_retries) = (leaderless_ms, true);
        leader.report(0).obstacles = obstacles;
        leader.wait(2_000);
        leader.hears_retries = false;
        leader.report(0).obstacles.clear();
        leader.wait(3_000);
        assert_eq!(leader.live.recovering.contains(&orders()), is_recovering);
    }
}

#[test]
fn death_of_an_unheard_owner_has_a_recovery_although_no_pass_saw_its_shards_unserved() {
    for (leaderless_ms, is_heard) in [(1_000, false), (9_000, false), (1_000, true)] {
        let mut leader = Leader::new(2, Ownership::Exclusive);
        leader.world.now_ms += leaderless_ms;
        leader.elect();
        leader.leaderless_ms = leaderless_ms;
        leader.peers.retain(|peer, _| is_heard || *peer != 0);
        leader.wait(3_000);
        for index in [0, 1].map(|nth| leader.world.state.mesh.owned_by(&peer_id(0)).nth(nth).unwrap().index) {
            run(&mut leader.world, move_to(index, &peer_id(1)));
            while shard(&leader.world, index).moving.is_some() {
                let step = end(&leader.world, index, statemachine::StepEnd::Acknowledged);
                run(&mut leader.world, step);
            }
        }
        leader.crash(0);
        leader.wait(3_000);
        assert_eq!(leader.live.recovering.contains(&orders()), !is_heard);
    }
}

#[test]
fn recovery_outlasts_an_election() {
    for (after_ms, is_recovering) in [(2_000, true), (7_000, false)] {
        let mut leader = Leader::new(1, Ownership::Exclusive);
        leader.report(0).obstacles = vec![obstacle(ObstacleKind::Stalled)];
        leader.wait(6_000);
        leader.report(0).obstacles.clear();
        leader.wait(after_ms);
        leader.elect();
        leader.wait(1_000);
        assert_eq!(leader.live.recovering.contains(&orders()), is_recovering);
    }
}

#[test]
fn silence_ages_a_later_crash_only_if_the_owner_could_not_serve() {
    for (ownership, overdue) in [(Ownership::Affinity, 0), (Ownership::Exclusive, 2)] {
        let mut leader = Leader::new(1, ownership);
        leader.peers.clear();
        set_health(&mut leader.world, 0, Health::Suspect);
        leader.wait(20_000);
        leader.crash(0);
        assert_eq!(leader.overdue(), 0);
        leader.wait(2_000);
        assert_eq!(leader.overdue(), overdue);
    }
}

#[test]
fn expiry_is_only_assumed_for_the_leases_of_a_lost_history() {
    for is_paused in [false, true] {
        let mut leader = Leader::new(1, Ownership::Exclusive);
        leader.world.now_ms += 20_000;
        leader.elect();
        (leader.leaderless_ms, leader.is_paused) = (20_000, is_paused);
        leader.wait(PASS_MS);
        let entries = &leader.world.state.mesh.observations(&orders()).unwrap().entries;
        let expiry = entries.iter().find(|one| one.cause == Cause::ControlPlaneDown);
        assert_eq!(expiry.unwrap().is_certain, !is_paused);
    }
}

#[test]
fn pause_of_leases_lasts_until_the_next_heartbeat_of_an_owner() {
    for (late_ms, cause) in [(1_500, Cause::LeasesPaused), (20_000, Cause::ControlPlaneDown)] {
        let mut leader = Leader::new(1, Ownership::Exclusive);
        leader.world.now_ms += 20_000;
        leader.elect();
        leader.is_paused = true;
        leader.report(0).obstacles = vec![Obstacle {
            age_ms: 10_000,
            ..obstacle(ObstacleKind::NoLease)
        }];
        leader.wait(12_000);
        let paused_ms = leader.wall_ms();
        leader.is_paused = false;
        leader.wait(late_ms);
        assert_eq!(leader.sees(0).map(|(_, cause, _)| cause), Some(cause));
        leader.report(0).obstacles.clear();
        leader.wait(10_000);
        let replayed = [paused_ms - 15_000, paused_ms + 1_000].map(|at_ms| leader.replay(0, at_ms));
        assert_eq!(replayed, [Some(Cause::ControlPlaneDown), Some(cause)]);
    }
}

#[test]
fn silent_owner_may_keep_the_lease_of_a_lost_history_while_no_leader_watches() {
    for (peers, is_still_paused) in [(1, false), (2, true)] {
        let mut leader = Leader::new(peers, Ownership::Exclusive);
        (leader.is_paused, leader.cut_ms) = (true, Some(leader.wall_ms()));
        leader.report(peers - 1).lease_epoch = leader.world.state.mesh.epoch().0;
        let lost_ms = leader.lose_after_suspicion();
        leader.is_paused = is_still_paused;
        leader.wait(5_000);
        let outage = leader.past_outage(leader.shard_of(0), lost_ms + 15_000);
        assert_eq!(outage.map(|outage| outage.state), Some(State::Uncertain), "{peers}");
    }
}

#[test]
fn silent_owner_may_keep_the_lease_of_a_former_setting_while_no_leader_watches() {
    let mut leader = Leader::new(1, Ownership::Exclusive);
    leader.former_lease_ms = Some(27_000);
    let lost_ms = leader.lose_after_suspicion();
    leader.wait(1_000);
    // A survivor withdraws the general doubt about that time.
    leader.report(0);
    leader.wait(5_000);
    let outage = leader.past_outage(0, lost_ms + 10_000);
    assert_eq!(outage.map(|outage| outage.state), Some(State::Uncertain));
}

#[test]
fn report_about_a_number_is_a_doubt_if_its_peer_has_not_seen_that_shard() {
    for (lag, state) in [(0, State::Unserved), (1, State::Uncertain)] {
        let mut leader = Leader::new(1, Ownership::Exclusive);
        let created = shard(&leader.world, 0).meta.created.revision;
        leader.report(0).seen_revision = statemachine::Revision(created.0 - lag);
        leader.report(0).obstacles = vec![Obstacle {
            namespace: Some(orders()),
            shards: vec![0],
            ..obstacle(ObstacleKind::Starting)
        }];
        leader.wait(2_000);
        assert_eq!(leader.sees(0).map(|(state, ..)| state), Some(state));
    }
}

#[test]
fn peer_without_a_lease_does_not_speak_for_an_unheard_one_in_the_pause() {
    let mut leader = Leader::new(2, Ownership::Exclusive);
    leader.elect();
    leader.is_paused = true;
    leader.peers.remove(&0);
    let states = |leader: &Leader| [0, 1].map(|peer| leader.sees(leader.shard_of(peer)).unwrap().0);
    leader.wait(3_000);
    assert_eq!(states(&leader)[0], State::Uncertain);
    set_health(&mut leader.world, 0, Health::Suspect);
    leader.wait(PASS_MS);
    assert_eq!(states(&leader), [State::Uncertain, State::Unserved]);
}

#[test]
fn pause_of_leases_ages_a_later_start_only_if_the_owner_needed_a_lease() {
    for (ownership, overdue) in [(Ownership::Exclusive, 2), (Ownership::Affinity, 0)] {
        let mut leader = Leader::new(2, ownership);
        leader.report(0).lease_epoch = leader.world.state.mesh.epoch().0;
        leader.is_paused = true;
        leader.wait(60_000);
        leader.is_paused = false;
        leader.report(1).obstacles = vec![obstacle(ObstacleKind::Starting)];
        leader.wait(2_000);
        let (state, cause, _) = leader.sees(leader.shard_of(1)).unwrap();
        assert_eq!(
            (state, cause, leader.overdue()),
            (State::Unserved, Cause::Starting, overdue)
        );
    }
}
