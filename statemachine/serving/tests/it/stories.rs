//! One story for each kind of outage, and for each event that must raise no alarm.

use serving::State::{Stopped, Uncertain, Unserved};
use statemachine::{
    Revision,
    presence::{Condition, Pause, RequestCounts, ShardCall, ShardFailure},
};

use super::*;
use crate::world::{create, join, shard_id};

fn unreachable(peer: u8) -> Obstacle {
    obstacle(ObstacleKind::Unreachable(peer_id(peer)))
}

fn of_shard(kind: ObstacleKind, index: u32) -> Obstacle {
    Obstacle {
        namespace: Some(orders()),
        shards: vec![index],
        ..obstacle(kind)
    }
}

/// Returns the served share, and the same without fresh doubts.
fn served_ppm(leader: &Leader) -> (u32, u32) {
    let survey = leader.judge().survey();
    let coverage = &survey.namespaces[&orders()];
    let settled = coverage.served_ppm(|outage| !outage.is_fresh_doubt(survey.at_ms));
    (coverage.served_ppm(|_| true), settled)
}

#[test]
fn uncertainty_after_a_failover_is_fresh_until_heartbeats_are_overdue() {
    let mut leader = service(2);
    leader.elect(0);
    leader.peers.clear();
    leader.leases.usual.pause = Pause::Running;
    leader.wait(3_000);
    assert_eq!(served_ppm(&leader), (0, 1_000_000));
    leader.wait(3_000);
    assert_eq!(served_ppm(&leader), (0, 0));
}

#[test]
fn crash_shows_at_once_and_a_quick_restart_writes_nothing() {
    let mut leader = service(2);
    let index = leader.shard_of(0);
    leader.crash(0);
    leader.report(1).obstacles = vec![unreachable(0)];
    assert_eq!(leader.sees(index), Some((Unserved, Cause::OwnerCrashed, 0)));
    assert_eq!(served_ppm(&leader), (500_000, 500_000));
    leader.wait(3_000);
    leader.report(1).obstacles[0].lasted_ms = Some(3_000);
    leader.restart(0);
    assert_eq!(leader.sees(index), None);
    leader.wait(60_000);
    assert_eq!(leader.versions, []);
}

#[test]
fn crash_loop_keeps_its_clock_through_restarts_and_elections() {
    let mut leader = service(1);
    for round in 0..10 {
        leader.crash(0);
        leader.wait(1_000);
        leader.restart(0);
        if round == 5 {
            leader.elect(0);
        }
        leader.wait(3_000);
        // A new leader inherits the clock, but no proof.
        let is_proven = round >= 2 && round != 5;
        assert_eq!(leader.overdue(), if is_proven { 2 } else { 0 }, "{round}");
    }
    assert_eq!(
        [leader.sees(0), leader.follower_sees(0)],
        [Some((Unserved, Cause::CrashLoop, 40)); 2]
    );
    let healthy_ms = leader.wall_ms();
    leader.wait(5_000);
    assert_eq!((leader.sees(0), leader.replay(0, healthy_ms)), (None, None));
    assert_eq!(leader.last_outage(), Some((Cause::OwnerCrashed, 37)));
}

#[test]
fn earlier_uncertainty_does_not_make_a_short_crash_loop_critical() {
    let mut leader = Leader::new(1, Ownership::Affinity);
    leader.peers.remove(&0);
    leader.wait(20_000);
    assert_eq!(leader.sees(0), Some((Uncertain, Cause::OwnerSilent, 20)));

    for _ in 0..2 {
        leader.crash(0);
        leader.wait(1_000);
        leader.restart(0);
    }
    leader.wait(4_000);
    assert_eq!(leader.sees(0), Some((Unserved, Cause::CrashLoop, 6)));
    assert_eq!(leader.overdue(), 0);
}

#[test]
fn crash_loop_gives_way_to_a_lasting_other_cause() {
    let mut leader = service(2);
    for _ in 0..3 {
        leader.crash(0);
        leader.wait(1_000);
        leader.restart(0);
    }
    leader.report(1).obstacles = vec![unreachable(0)];
    leader.wait(10_000);
    assert_eq!(
        leader.sees(leader.shard_of(0)),
        Some((Unserved, Cause::OwnerUnreachable, 13))
    );
}

#[test]
fn crashes_with_answered_requests_between_them_are_separate() {
    let mut leader = service(1);
    for _ in 0..10 {
        leader.crash(0);
        leader.wait(1_000);
        leader.restart(0);
        for ended in 0..3 {
            leader.report(0).requests = Some(RequestCounts {
                ended,
                ..RequestCounts::default()
            });
            leader.wait(1_000);
        }
        assert_eq!(leader.sees(0), None);
    }
    assert_eq!(leader.last_outage(), None);
}

#[test]
fn shard_stays_unserved_between_failed_starts() {
    let mut leader = service(2);
    let index = leader.shard_of(0);
    for owner in [0, 1, 0, 1] {
        leader.report(owner).failures = vec![ShardFailure {
            id: shard_id(index),
            call: ShardCall::Start,
            error: "no".to_owned(),
        }];
        leader.wait(2_000);
        leader.world.begin_move(index, 1 - owner);
        (0..2).for_each(|_| leader.world.acknowledge(index));
        leader.report(owner).failures.clear();
        leader.wait(2_000);
    }
    assert_eq!(
        (leader.sees(index), leader.overdue()),
        (Some((Unserved, Cause::StartFailed, 15)), 1)
    );
    leader.wait(4_000);
    assert_eq!(leader.sees(index), None);
}

#[test]
fn failed_starts_add_up_only_if_no_start_has_succeeded_between_them() {
    for (between, overdue) in [(vec![], 0), (vec![of_shard(ObstacleKind::Starting, 0)], 1)] {
        let mut leader = service(1);
        leader.report(0).seen_revision = leader.world.mesh().position().revision;
        for _ in 0..3 {
            leader.report(0).failures = vec![ShardFailure {
                id: shard_id(0),
                call: ShardCall::Start,
                error: "no".to_owned(),
            }];
            leader.wait(2_000);
            leader.report(0).failures.clear();
            leader.report(0).obstacles.clone_from(&between);
            leader.wait(3_000);
        }
        assert_eq!((leader.overdue(), leader.sees(0).is_some()), (overdue, overdue > 0));
    }
}

#[test]
fn stopped_service_is_no_alarm_even_when_it_returns() {
    let mut leader = service(1);
    leader.world.run(leave(0));
    leader.wait(100_000);
    assert_eq!(
        (leader.sees(0), leader.overdue()),
        (Some((Stopped, Cause::ServiceStopped, 100)), 0)
    );
    assert_eq!(
        (leader.replay(0, leader.wall_ms()), leader.versions.len()),
        (Some(Cause::ServiceStopped), 1)
    );
    leader.world.run(join(1, "shop"));
    leader.wait(PASS_MS);
    assert_eq!(leader.sees(0), Some((Unserved, Cause::OwnerLeft, 0)));
    leader.crash(1);
    leader.wait(10_000);
    assert_eq!(leader.overdue(), 2, "the new release never runs");
}

#[test]
fn leaving_peer_serves_nothing_while_its_stop_hangs() {
    let mut leader = service(2);
    leader.report(0).condition = Condition::Leaving;
    leader.wait(25_000);
    assert_eq!(
        (leader.follower_sees(leader.shard_of(0)), leader.versions.len()),
        (Some((Unserved, Cause::OwnerLeft, 24)), 2)
    );
}

#[test]
fn long_outage_ends_only_once_the_new_owner_has_seen_its_shard() {
    let mut leader = service(1);
    leader.crash(0);
    leader.wait(12_000);
    leader.restart(0);
    assert_eq!(leader.sees(0), Some((Uncertain, Cause::Starting, 12)));
    leader.report(0).seen_revision = Revision(1);
    leader.wait(20_000);
    assert_eq!(leader.sees(0), Some((Uncertain, Cause::Starting, 32)));
    leader.report(0).seen_revision = leader.world.mesh().position().revision;
    leader.wait(2_500);
    assert_eq!(
        (leader.sees(0), leader.last_outage()),
        (None, Some((Cause::OwnerCrashed, 32)))
    );
}

#[test]
fn heartbeat_does_not_end_a_long_outage_while_its_shard_waits_for_a_move() {
    let mut leader = service(2);
    let index = leader.shard_of(0);
    leader.crash(0);
    leader.wait(12_000);
    leader.restart(0);
    leader.wait(1_000);
    leader.world.begin_move(index, 1);
    leader.world.acknowledge(index);
    leader.wait(3_000);
    assert_eq!(leader.sees(index), Some((Uncertain, Cause::Moving, 16)));
}

#[test]
fn silent_owner_is_uncertain_while_it_may_serve() {
    for (ownership, expired) in [(Ownership::Exclusive, Unserved), (Ownership::Affinity, Uncertain)] {
        let mut leader = Leader::new(2, ownership);
        let index = leader.shard_of(0);
        leader.peers.remove(&0);
        leader.wait(5_000);
        leader.world.set_health(0, Health::Suspect);
        assert_eq!(leader.sees(index), Some((Uncertain, Cause::OwnerSilent, 5)));
        leader.wait(5_000);
        leader.expired.insert(peer_id(0));
        leader.wait(3_000);
        assert_eq!(
            (leader.sees(index), leader.overdue()),
            (Some((expired, Cause::OwnerSilent, 13)), 0)
        );
        leader.report(1).obstacles = vec![unreachable(0)];
        leader.wait(3_000);
        assert_eq!(
            (leader.sees(index), leader.overdue()),
            (Some((Unserved, Cause::OwnerSilent, 16)), 2)
        );
    }
}

#[test]
fn pause_of_leases_stops_only_owners_that_need_one() {
    let without_heartbeats = Leader::of(World::with_registered_peers(2, 4), 0);
    let paused = Some((Unserved, Cause::LeasesPaused, 19));
    for (mut leader, expected) in [
        (service(2), paused),
        (Leader::new(2, Ownership::Affinity), None),
        (without_heartbeats, None),
    ] {
        leader.leases.usual.pause = Pause::Running;
        leader.wait(20_000);
        assert_eq!([leader.sees(0), leader.follower_sees(0)], [expected; 2]);
    }
}

#[test]
fn pause_of_leases_spares_an_owner_with_a_keeping_lease() {
    let mut leader = service(3);
    let epoch = leader.world.mesh().epoch().0;
    leader.report(0).lease_epoch = epoch;
    leader.report(1).lease_epoch = epoch + 1;
    leader.wait(1_000);
    leader.leases.usual.pause = Pause::Running;
    leader.wait(20_000);
    let states = [0, 1, 2].map(|peer| leader.sees(leader.shard_of(peer)).map(|(state, ..)| state));
    assert_eq!(states, [None, Some(Uncertain), Some(Unserved)]);
}

#[test]
fn shard_that_keeps_moving_during_a_pause_of_leases_is_uncertain_until_its_end() {
    let mut leader = service(2);
    let (moved, kept) = (leader.shard_of(0), leader.shard_of(1));
    let epoch = leader.world.mesh().epoch().0;
    (0..2).for_each(|peer| leader.report(peer).lease_epoch = epoch);
    leader.leases.usual.pause = Pause::Running;
    leader.wait(10_000);
    let served_ms = leader.wall_ms();

    // No owner has the shard for long enough to report it.
    for round in 1..=24 {
        leader.world.begin_move(moved, round % 2);
        leader.world.acknowledge(moved);
        leader.world.acknowledge(moved);
        leader.wait(PASS_MS);
    }
    // Its owner may still serve it under a token of the lost history.
    let paused = Some((Uncertain, Cause::LeasesPaused, 11));
    assert_eq!([leader.sees(moved), leader.follower_sees(moved)], [paused; 2]);
    assert_eq!(leader.overdue(), 0);
    assert_eq!(leader.sees(kept), None);

    leader.leases.usual.pause = Pause::None;
    leader.wait(6_000);
    assert_eq!(leader.sees(moved), None);
    let causes = [0, 2_000, 12_000, 13_000].map(|after_ms| leader.replay(moved, served_ms + after_ms));
    assert_eq!(
        causes,
        [None, Some(Cause::LeasesPaused), Some(Cause::LeasesPaused), None]
    );
}

#[test]
fn one_reporter_cannot_condemn_several_peers() {
    let mut leader = service(4);
    leader.report(0).obstacles = (1..4).map(unreachable).collect();
    leader.wait(60_000);
    assert_eq!(
        (leader.sees(leader.shard_of(1)), leader.overdue()),
        (Some((Uncertain, Cause::OwnerUnreachable, 60)), 0)
    );
    leader.report(2).obstacles = vec![unreachable(1)];
    leader.wait(PASS_MS);
    assert_eq!(leader.overdue(), 2);
}

#[test]
fn reports_about_foreign_shards_and_peers_are_ignored() {
    let mut leader = service(2);
    let mut carts = create(1, Ownership::Affinity);
    (carts.create.id, carts.service) = ("carts".parse().unwrap(), None);
    leader.world.run(carts);
    leader.world.run(join(9, "carts"));
    leader.world.set_health(9, Health::Alive);
    let foreign = of_shard(ObstacleKind::Failing, leader.shard_of(0));
    let lost = Obstacle {
        shards: Vec::new(),
        age_ms: u64::MAX / 2,
        lasted_ms: Some(u64::MAX),
        ..of_shard(ObstacleKind::NoLease, 0)
    };
    leader.report(9).obstacles = vec![unreachable(0), foreign.clone(), lost];
    leader.report(1).obstacles = vec![foreign];
    leader.wait(20_000);
    assert_eq!((leader.overdue(), leader.versions.len()), (0, 0));
}

#[test]
fn move_is_an_outage_only_while_requests_wait() {
    let mut leader = service(2);
    let index = leader.shard_of(0);
    // An outage that has just ended is no part of it.
    leader.crash(0);
    leader.wait(7_000);
    leader.restart(0);
    leader.wait(2_500);
    leader.world.begin_move(index, 1);
    leader.world.acknowledge(index);
    leader.wait(1_000);
    assert_eq!(leader.sees(index), Some((Uncertain, Cause::Moving, 1)));
    leader.report(0).obstacles = vec![of_shard(ObstacleKind::Draining, index)];
    leader.wait(40_000);
    assert_eq!(
        (
            leader.follower_sees(index),
            leader.live.blocker(leader.world.shard(index))
        ),
        (None, Some("words"))
    );
    leader.report(0).obstacles = vec![of_shard(ObstacleKind::Holding, index)];
    leader.wait(3_000);
    assert_eq!(leader.sees(index), Some((Unserved, Cause::Moving, 3)));
}

#[test]
fn silence_of_a_target_counts_only_from_the_end_of_its_move() {
    let mut leader = service(2);
    let index = leader.shard_of(0);
    leader.world.begin_move(index, 1);
    leader.peers.remove(&1);
    leader.wait(5_000);
    leader.world.set_health(1, Health::Suspect);
    leader.wait(20_000);
    assert_eq!(leader.sees(index), None);
    leader.world.acknowledge(index);
    leader.world.acknowledge(index);
    leader.expired.insert(peer_id(1));
    // No pass has seen the new owner yet.
    let fresh = Some((Uncertain, Cause::OwnerSilent, 0));
    assert_eq!((leader.sees(index), leader.follower_sees(index)), (fresh, fresh));
    leader.wait(2_000);
    assert_eq!(leader.sees(index), Some((Unserved, Cause::OwnerSilent, 2)));
}

#[test]
fn move_that_follows_a_long_outage_is_overdue_only_by_its_own_age() {
    let mut leader = service(2);
    let index = leader.shard_of(0);
    leader.report(0).obstacles = vec![of_shard(ObstacleKind::Starting, index)];
    leader.wait(60_000);
    assert_eq!(leader.overdue(), 1);

    // The move begins before a heartbeat has shown that the outage is over.
    leader.report(0).obstacles.clear();
    leader.world.begin_move(index, 1);
    leader.world.acknowledge(index);
    leader.wait(20_000);
    assert_eq!(
        (leader.sees(index), leader.overdue()),
        (Some((Uncertain, Cause::Moving, 80)), 0)
    );
    leader.wait(12_000);
    assert_eq!(leader.overdue(), 1);
}

#[test]
fn moves_in_a_row_do_not_add_up() {
    let mut leader = service(2);
    let index = leader.shard_of(0);
    for target in [1, 0, 1] {
        leader.world.begin_move(index, target);
        leader.world.acknowledge(index);
        leader.wait(2_000);
        assert_eq!(leader.sees(index), Some((Uncertain, Cause::Moving, 2)));
        leader.world.acknowledge(index);
    }
}

#[test]
fn outage_follows_keys_through_a_split_and_not_a_reused_number() {
    let mut leader = Leader::of(World::with_elastic_namespace(), 1);
    leader.report(0).obstacles = vec![of_shard(ObstacleKind::Failing, 0)];
    leader.wait(20_000);
    for index in [0, 5] {
        leader.world.halve(index);
    }
    let child = leader.world.index_at(0);
    assert_eq!(
        [child, 0].map(|index| leader.follower_sees(index)),
        [Some((Unserved, Cause::RequestsFail, 20)), None]
    );
}

#[test]
fn merge_passes_no_outage_to_keys_that_were_served() {
    let mut leader = Leader::of(World::with_elastic_namespace(), 1);
    let [served, waiting] = [0, 1].map(|index| leader.world.shard(index).range.unwrap().first);
    let wait_for = |leader: &mut Leader, hash: u64, time_ms: u64| {
        let index = leader.world.index_at(hash);
        leader.report(0).obstacles = vec![of_shard(ObstacleKind::Starting, index)];
        leader.wait(time_ms);
        leader.sees(index).map(|(.., age_s)| age_s)
    };
    assert_eq!(wait_for(&mut leader, waiting, 8_000), Some(8));

    // The merged shard's outage is as old as that of its oldest keys.
    leader.world.merge(0, 1);
    assert_eq!(wait_for(&mut leader, served, 2_000), Some(10));

    leader.world.halve(leader.world.index_at(served));
    assert_eq!(wait_for(&mut leader, served, 2_000), Some(4));
}

#[test]
fn jump_of_the_wall_clock_changes_no_age() {
    for skew_ms in [-3_600_000, 3_600_000] {
        let mut leader = service(1);
        leader.crash(0);
        leader.wait(3_000);
        leader.skew_ms = skew_ms;
        leader.wait(3_000);
        assert_eq!(leader.sees(0), Some((Unserved, Cause::OwnerCrashed, 6)));
    }
}

#[test]
fn jump_of_the_wall_clock_makes_no_move_overdue() {
    let mut leader = service(2);
    let index = leader.shard_of(0);
    leader.world.begin_move(index, 1);
    leader.world.acknowledge(index);
    leader.wait(1_000);

    leader.skew_ms = 600_000;
    assert_eq!(leader.overdue(), 0, "before the next pass");
    leader.wait(1_000);
    assert_eq!(
        (leader.sees(index), leader.overdue()),
        (Some((Uncertain, Cause::Moving, 2)), 0)
    );
    leader.wait(40_000);
    assert_eq!(leader.overdue(), 1);
}

#[test]
fn flapping_peers_cause_few_bounded_writes() {
    let mut leader = service(100);
    for _ in 0..50 {
        (0..100).for_each(|peer| leader.report(peer).obstacles = vec![obstacle(ObstacleKind::Starting)]);
        leader.wait(4_000);
    }
    assert!(leader.versions.len() <= 200 / 8 + 9, "{}", leader.versions.len());
    assert!(leader.versions.last().unwrap().omitted > 0);
    assert_eq!(leader.overdue(), 200);
}

#[test]
fn nothing_is_written_without_peers() {
    let mut leader = Leader::of(World::with_service(0, 2, Ownership::Affinity), 0);
    leader.report(0).obstacles = vec![obstacle(ObstacleKind::Failing)];
    leader.wait(20_000);
    assert_eq!((leader.overdue(), leader.versions.len()), (0, 0));
}

#[test]
fn namespace_that_awaits_its_first_deploy_is_no_alarm_until_its_service_runs() {
    let world = World::with_service(0, 2, Ownership::Exclusive);
    let mut leader = Leader::of(world, 0);
    let outage = leader.judge().outage(leader.world.shard(0)).unwrap();
    assert!(outage.awaits_first_deploy && !outage.is_notable(leader.world.mesh().settings(), leader.wall_ms()));

    leader.restart(0);
    leader.wait(1_000);
    assert_eq!(leader.sees(0), Some((Unserved, Cause::NoOwner, 1)));
    leader.wait(40_000);
    assert_eq!(leader.overdue(), 2);
}

#[test]
fn move_that_its_owner_has_missed_is_overdue_only_after_the_lease_of_its_namespace() {
    for (lease_ms, limit_ms) in [(None, 32_000), (Some(60_000), 132_000)] {
        let outage = Outage {
            state: Uncertain,
            cause: Cause::Moving,
            since_ms: 0,
            cause_since_ms: 0,
            peer: None,
            note: String::new(),
            awaits_first_deploy: false,
            lease_ms,
        };
        let is_overdue = |now_ms| outage.is_overdue(&statemachine::record::Settings::default(), now_ms);
        assert!(!is_overdue(limit_ms - 1) && is_overdue(limit_ms), "{lease_ms:?}");
    }
}

#[test]
fn process_that_gets_its_name_back_reports_nothing_about_the_time_before() {
    let mut leader = service(2);
    let shard = leader.shard_of(0);
    leader.wait(30_000);
    let served_ms = leader.wall_ms() - 10_000;

    // It was frozen while another process had the name, and served.
    leader.crash(0);
    leader.restart(0);
    leader.report(0).obstacles = vec![Obstacle {
        age_ms: 30_000,
        ..obstacle(ObstacleKind::NoLease)
    }];
    leader.wait(4_000);
    assert_eq!(leader.sees(shard), Some((Unserved, Cause::LeaseExpired, 4)));
    assert_eq!(leader.replay(shard, served_ms), None);
}
