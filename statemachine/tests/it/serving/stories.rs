//! One story for each kind of outage, and for each event that must raise no alarm.

use statemachine::{
    Command, DeleteNamespace, ObserveServing, Revision, StepEnd,
    codec::{self, Format},
    presence::{Condition, RequestCounts, ShardCall, ShardFailure},
    record::{HandOff, Observation},
    serving::State::{Stopped, Uncertain, Unserved},
};

use super::*;
use crate::{
    elastic,
    encodings::{golden, hex},
    joining::{join_service, refusal, shop},
    shards::{self, end, move_to, shard_id},
};

fn service(peers: u8) -> Leader {
    Leader::new(peers, Ownership::Exclusive)
}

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

fn acknowledge(leader: &mut Leader, index: u32) {
    let command = end(&leader.world, index, StepEnd::Acknowledged);
    run(&mut leader.world, command);
}

/// Returns the served share, and the same without fresh doubts.
fn served_ppm(leader: &Leader) -> (u32, u32) {
    let survey = leader.judge().survey();
    let coverage = &survey.namespaces[&orders()];
    let settled = coverage.served_ppm(|outage| !outage.is_fresh_doubt(survey.at_ms));
    (coverage.served_ppm(|_| true), settled)
}

#[test]
fn doubt_after_a_failover_is_fresh_until_heartbeats_are_overdue() {
    let mut leader = service(2);
    leader.elect();
    leader.peers.clear();
    leader.is_paused = true;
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
fn failing_key_is_a_doubt_that_does_not_age_a_later_crash() {
    let mut leader = service(2);
    let index = leader.shard_of(0);
    leader.report(0).obstacles = vec![of_shard(ObstacleKind::KeyFailing, index)];
    leader.wait(60_000);
    assert_eq!(leader.sees(index), Some((Uncertain, Cause::RequestsFail, 60)));
    assert_eq!(leader.overdue(), 0);
    leader.crash(0);
    assert_eq!(leader.sees(index), Some((Unserved, Cause::OwnerCrashed, 0)));
}

#[test]
fn crash_loop_keeps_its_clock_through_restarts_and_elections() {
    let mut leader = service(1);
    for round in 0..10 {
        leader.crash(0);
        leader.wait(1_000);
        leader.restart(0);
        if round == 5 {
            leader.elect();
        }
        leader.wait(3_000);
        assert_eq!(leader.overdue(), if round < 2 { 0 } else { 2 }, "{round}");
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
fn crash_loop_that_ended_before_the_leader_was_lost_hides_no_later_cause() {
    let mut leader = service(1);
    for _ in 0..4 {
        leader.crash(0);
        leader.wait(4_000);
        leader.restart(0);
    }
    let lost_ms = leader.wall_ms();
    leader.world.now_ms += 30_000;
    leader.elect();
    leader.report(0).obstacles = vec![Obstacle {
        age_ms: 20_000,
        seen_revision: Revision(1),
        ..obstacle(ObstacleKind::NoLease)
    }];
    leader.wait(1_000);
    let replayed = [5_000, 20_000].map(|after_ms| leader.replay(0, lost_ms + after_ms));
    assert_eq!(replayed, [Some(Cause::Undelivered), Some(Cause::ControlPlaneDown)]);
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
        run(&mut leader.world, move_to(index, &peer_id(1 - owner)));
        (0..2).for_each(|_| acknowledge(&mut leader, index));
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
        leader.report(0).seen_revision = leader.world.state.mesh.position().revision;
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
    run(&mut leader.world, leave(0, 1));
    leader.wait(100_000);
    assert_eq!(
        (leader.sees(0), leader.overdue()),
        (Some((Stopped, Cause::ServiceStopped, 100)), 0)
    );
    assert_eq!(
        (leader.replay(0, leader.wall_ms()), leader.versions.len()),
        (Some(Cause::ServiceStopped), 1)
    );
    run(&mut leader.world, join(1, 1));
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
    leader.report(0).seen_revision = leader.world.state.mesh.position().revision;
    leader.wait(1_500);
    assert_eq!(
        (leader.sees(0), leader.last_outage()),
        (None, Some((Cause::OwnerCrashed, 32)))
    );
}

#[test]
fn silent_owner_is_uncertain_while_it_may_serve() {
    for (ownership, expired) in [(Ownership::Exclusive, Unserved), (Ownership::Affinity, Uncertain)] {
        let mut leader = Leader::new(2, ownership);
        let index = leader.shard_of(0);
        leader.peers.remove(&0);
        leader.wait(5_000);
        set_health(&mut leader.world, 0, Health::Suspect);
        assert_eq!(leader.sees(index), Some((Uncertain, Cause::OwnerSilent, 5)));
        leader.wait(8_000);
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
    let without_heartbeats = Leader::of(shards::world(2, 4, 0, HandOff::Exclusive), 0);
    let paused = Some((Unserved, Cause::LeasesPaused, 19));
    for (mut leader, expected) in [
        (service(2), paused),
        (
            Leader::new(2, Ownership::Affinity),
            Some((Uncertain, Cause::LeasesPaused, 19)),
        ),
        (without_heartbeats, None),
    ] {
        leader.is_paused = true;
        leader.wait(20_000);
        assert_eq!([leader.sees(0), leader.follower_sees(0)], [expected; 2]);
    }
}

#[test]
fn pause_of_leases_spares_an_owner_with_a_keeping_lease() {
    let mut leader = service(3);
    let epoch = leader.world.state.mesh.epoch().0;
    leader.report(0).lease_epoch = epoch;
    leader.report(1).lease_epoch = epoch + 1;
    leader.wait(1_000);
    leader.is_paused = true;
    leader.wait(20_000);
    let states = [0, 1, 2].map(|peer| leader.sees(leader.shard_of(peer)).map(|(state, ..)| state));
    assert_eq!(states, [None, Some(Uncertain), Some(Unserved)]);
}

#[test]
fn change_just_before_an_outage_of_the_control_plane_is_doubted_unless_its_owner_saw_it() {
    for (has_seen, cause) in [(false, Some(Cause::Undelivered)), (true, None)] {
        let mut leader = service(2);
        let before = leader.world.state.mesh.position().revision;
        leader.crash(0);
        leader.restart(0);
        let (lost_ms, after) = (leader.wall_ms(), leader.world.state.mesh.position().revision);
        leader.world.now_ms += 30_000;
        leader.elect();
        for peer in [0, 1] {
            leader.report(peer).obstacles = vec![Obstacle {
                age_ms: 20_000,
                seen_revision: if has_seen { after } else { before },
                ..obstacle(ObstacleKind::NoLease)
            }];
        }
        leader.wait(1_000);
        let replayed = [0, 1].map(|peer| leader.replay(leader.shard_of(peer), lost_ms + 5_000));
        assert_eq!(replayed, [cause, None]);
    }
}

#[test]
fn outage_of_the_control_plane_is_recorded_afterwards() {
    for (peers, do_report) in [(2, true), (100, true), (2, false)] {
        let mut leader = service(peers);
        let lost_ms = leader.wall_ms();
        leader.world.now_ms += 60_000;
        leader.elect();
        let lost = Obstacle {
            age_ms: 50_000,
            lasted_ms: Some(50_000),
            ..obstacle(ObstacleKind::NoLease)
        };
        match do_report {
            true => (0..peers).for_each(|peer| leader.report(peer).obstacles = vec![lost.clone()]),
            false => leader.leaderless_ms = 60_000,
        }
        leader.wait(10_000);
        let replayed = [9_000, 11_000, 59_000, 61_000].map(|after_ms| leader.replay(0, lost_ms + after_ms));
        let down = Cause::ControlPlaneDown;
        assert_eq!(replayed, [None, Some(down), Some(down), None]);
        assert_eq!((leader.last_outage(), leader.versions.len()), (Some((down, 50)), 1));
    }
}

#[test]
fn new_leader_assumes_no_recovery_before_it_has_heard_the_owner() {
    let mut leader = service(1);
    leader.report(0).obstacles = vec![obstacle(ObstacleKind::Failing)];
    leader.wait(20_000);
    leader.peers.clear();
    leader.elect();
    leader.wait(3_000);
    assert_eq!(leader.sees(0), Some((Unserved, Cause::RequestsFail, 23)));
    leader.leaderless_ms = 11_000;
    leader.wait(3_000);
    assert_eq!(leader.sees(0), Some((Unserved, Cause::ControlPlaneDown, 26)));
    leader.report(0);
    leader.wait(PASS_MS);
    assert_eq!(leader.sees(0), None);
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
    let mut carts = create(1, 0);
    (carts.create.id, carts.service) = ("carts".parse().unwrap(), None);
    run(&mut leader.world, carts);
    run(&mut leader.world, join_service(9, "carts"));
    set_health(&mut leader.world, 9, Health::Alive);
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
fn target_must_confirm_its_start_if_the_move_waited_through_a_long_time_without_a_leader() {
    for (leaderless_ms, expected) in [(1_000, None), (5_000, Some((Uncertain, Cause::Starting)))] {
        let mut leader = service(2);
        let index = leader.shard_of(0);
        run(&mut leader.world, move_to(index, &peer_id(1)));
        acknowledge(&mut leader, index);
        leader.world.now_ms += leaderless_ms;
        leader.elect();
        leader.leaderless_ms = leaderless_ms;
        leader.wait(1_000);
        acknowledge(&mut leader, index);
        leader.peers.remove(&1);
        leader.wait(4_000);
        assert_eq!(leader.sees(index).map(|(state, cause, _)| (state, cause)), expected);
    }
}

#[test]
fn move_is_an_outage_only_while_requests_wait() {
    let mut leader = service(2);
    let index = leader.shard_of(0);
    // An outage that has just ended is no part of it.
    leader.crash(0);
    leader.wait(7_000);
    leader.restart(0);
    leader.wait(PASS_MS);
    run(&mut leader.world, move_to(index, &peer_id(1)));
    acknowledge(&mut leader, index);
    leader.wait(1_000);
    assert_eq!(leader.sees(index), Some((Uncertain, Cause::Moving, 1)));
    leader.report(0).obstacles = vec![of_shard(ObstacleKind::Draining, index)];
    leader.wait(40_000);
    assert_eq!(
        (
            leader.follower_sees(index),
            leader.live.blocker(&shard(&leader.world, index))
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
    run(&mut leader.world, move_to(index, &peer_id(1)));
    leader.peers.remove(&1);
    leader.wait(5_000);
    set_health(&mut leader.world, 1, Health::Suspect);
    leader.wait(20_000);
    assert_eq!(leader.sees(index), None);
    acknowledge(&mut leader, index);
    acknowledge(&mut leader, index);
    // No pass has seen the new owner yet.
    let fresh = Some((Unserved, Cause::OwnerSilent, 0));
    assert_eq!((leader.sees(index), leader.follower_sees(index)), (fresh, fresh));
    leader.wait(2_000);
    assert_eq!(leader.sees(index), Some((Unserved, Cause::OwnerSilent, 2)));
}

#[test]
fn moves_in_a_row_do_not_add_up() {
    let mut leader = service(2);
    let index = leader.shard_of(0);
    for target in [1, 0, 1] {
        run(&mut leader.world, move_to(index, &peer_id(target)));
        acknowledge(&mut leader, index);
        leader.wait(2_000);
        assert_eq!(leader.sees(index), Some((Uncertain, Cause::Moving, 2)));
        acknowledge(&mut leader, index);
    }
}

#[test]
fn outage_follows_keys_through_a_split_and_not_a_reused_number() {
    let mut leader = Leader::of(elastic::running(1), 1);
    leader.report(0).obstacles = vec![of_shard(ObstacleKind::Failing, 0)];
    leader.wait(20_000);
    for index in [0, 5] {
        let split = elastic::halve(&leader.world, index);
        run(&mut leader.world, split);
    }
    let child = elastic::shard_at(&leader.world, 0).id.index;
    assert_eq!(
        [child, 0].map(|index| leader.follower_sees(index)),
        [Some((Unserved, Cause::RequestsFail, 20)), None]
    );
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
fn traffic_names_the_canary_and_counts_no_request_of_an_earlier_leader() {
    let mut leader = service(4);
    for second in 100..=120 {
        for peer in 0..4 {
            let failed = if peer == 2 { second * 9 } else { 0 };
            leader.report(peer).requests = Some(RequestCounts {
                ended: second * 10,
                failed,
                latency_p99_us: peer.into(),
            });
        }
        leader.wait(1_000);
    }
    let traffic = &leader.live.traffic["shop"];
    assert_eq!(
        (
            traffic.ended_total,
            traffic.ended,
            traffic.failed,
            traffic.latency_p99_us
        ),
        (800, 400, 90, 3)
    );
    assert_eq!(
        (&traffic.worst, leader.versions.len()),
        (&Some((peer_id(2), 90, 100)), 0)
    );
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
fn nothing_is_written_without_peers_or_below_the_level() {
    let mut old = World::at_level(4);
    run(&mut old, create(2, 0));
    finish(&mut old, 500);
    start(&mut old, 0);
    repair(&mut old);
    for mut leader in [Leader::of(old, 1), Leader::of(shop(2, 0), 0)] {
        leader.report(0).obstacles = vec![obstacle(ObstacleKind::Failing)];
        leader.wait(20_000);
        assert_eq!((leader.overdue(), leader.versions.len()), (2, 0));
    }
}

#[test]
fn record_has_a_stable_encoding_and_goes_with_its_namespace() {
    let mut leader = Leader::at_level(5, 1, Ownership::Exclusive);
    for time_ms in [12_000, 10_000] {
        leader.report(0).obstacles.clear();
        leader.wait(6_000);
        leader.report(0).obstacles = vec![of_shard(ObstacleKind::Failing, 1)];
        leader.wait(time_ms);
    }
    let (world, mut observed) = (&mut leader.world, leader.versions.pop().unwrap());
    let created = world.state.mesh.namespace(&orders()).unwrap().meta.created.revision;
    let write = |observed: &Observations, created| {
        Command::from(ObserveServing {
            observed: observed.clone().into(),
            created,
        })
    };
    let command = write(&observed, created);
    let recorded = world.run(command.clone()).unwrap();
    golden(
        "level-5-serving.txt",
        &format!(
            "{} {}\n",
            hex(&codec::encode(Format::Entry, &command)),
            hex(&recorded.bytes)
        ),
    );
    assert_eq!(
        refusal(&mut World::at_level(4), command.clone()),
        "feature_level_too_low"
    );
    assert_eq!(run(world, write(&observed, Revision(1))), 0);
    observed.entries = vec![Observation::new(Cause::Starting, 0); 65];
    assert_eq!(refusal(world, write(&observed, created)), "invalid_argument");

    run(world, leave(0, 1));
    run(
        world,
        DeleteNamespace {
            id: orders(),
            forced: true,
        },
    );
    while world.state.mesh.namespace(&orders()).is_some() {
        world.now_ms += 600_000;
        run(world, shards::shape(world, &shards::under_way(world), 500));
    }
    assert_eq!(
        (run(world, command), world.state.mesh.observations(&orders())),
        (0, None)
    );
}
