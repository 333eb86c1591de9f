//! Proven crashes, the wait for a successor, a process's own lease, and the crash brake.

use std::fmt::Write as _;

use statemachine::{
    DrainPeer, EndMoveStep, EndRestartWaits, JoinPeerWithLease, ReportCrash, StepEnd,
    codec::{self, Format},
    presence::{HeartbeatState, Report, Reports, ShardCall, ShardFailure},
};

use super::*;
use crate::{
    encodings::{golden, hex},
    shards::shard,
};

fn crash(peer: u8, process: u8, keep_for_ms: u64) -> ReportCrash {
    let leave = leave(peer, process);
    ReportCrash { leave, keep_for_ms }
}

fn with_lease(peer: u8, process: u8, lease_ms: u64) -> JoinPeerWithLease {
    let join = join(peer, process);
    JoinPeerWithLease { join, lease_ms }
}

/// Returns a mesh whose peers have shared the shards for a while.
fn running(peers: u8, shards: u32) -> World {
    let mut world = shop(shards, 0);
    (0..peers).for_each(|peer| start(&mut world, peer));
    repair(&mut world);
    world.now_ms += 600_000;
    world
}

fn moving(world: &mut World) -> usize {
    repair(world);
    world.state.mesh.moving_shards().count()
}

#[test]
fn shards_wait_for_a_successor_until_the_time_is_over_or_a_drain_begins() {
    let world = &mut running(3, 9);
    assert_eq!(refusal(world, crash(0, 1, 600_001)), "invalid_argument");
    run(world, crash(0, 1, 5_000));
    run(world, crash(1, 1, 60_000));
    assert_eq!((run(world, EndRestartWaits {}), moving(world)), (0, 0));
    world.state.mesh.scrub_memory(&mut |_| true).unwrap();
    world.now_ms += 5_000;
    assert_eq!((run(world, EndRestartWaits {}), moving(world)), (1, 3));
    run(world, DrainPeer { id: peer_id(1) });
    assert_eq!(moving(world), 6);
}

#[test]
fn successor_ends_the_wait_and_a_late_report_does_not_end_it() {
    let world = &mut running(2, 8);
    run(world, crash(0, 1, 5_000));
    run(world, join(0, 2));
    assert_eq!(refusal(world, crash(0, 1, 0)), "unauthenticated");
    assert_eq!((world.state.mesh.restart_waits().count(), moving(world)), (0, 0));
}

#[test]
fn repair_is_limited_only_by_its_targets() {
    let world = &mut running(5, 500);
    run(world, crash(0, 1, 0));
    assert!(moving(world) > 2 * world.state.mesh.settings().moves_per_peer_max as usize);
}

#[test]
fn first_process_back_waits_briefly_for_the_others() {
    let world = &mut running(2, 8);
    (0..2).for_each(|peer| _ = run(world, leave(peer, 1)));
    world.now_ms += 60_000;
    run(world, join(0, 2));
    set_health(world, 0, Health::Alive);
    assert_eq!(moving(world), 0);
    world.now_ms += 2_000;
    assert_eq!(moving(world), 4);
}

#[test]
fn repeated_join_keeps_the_first_lease() {
    let world = &mut shop(1, 0);
    assert_eq!(refusal(world, with_lease(0, 1, 999)), "invalid_argument");
    run(world, with_lease(0, 1, 5_000));
    run(world, with_lease(0, 1, 1_000));
    run(world, join(0, 1));
    assert_eq!(peer(world, 0).recovery().lease_ms, Some(5_000));
}

#[test]
fn name_whose_processes_keep_dying_is_filled_up_to_30_seconds_later() {
    let world = &mut running(1, 1);
    let mut restart = |process: u8, after_ms: u64| {
        world.now_ms += after_ms;
        run(world, crash(0, process, 0));
        run(world, join(0, process + 1));
        let joined = peer(world, 0).joined.as_ref().unwrap();
        joined
            .fill_after_ms()
            .map(|after_ms| (after_ms - joined.at.mesh_time_ms) / 1_000)
    };
    let delays: Vec<_> = (1..=5).map(|process| restart(process, 3_000)).collect();
    assert_eq!(delays, [None, None, Some(15), Some(30), Some(30)]);
    assert_eq!(restart(6, 180_000), None);
}

/// Runs the shards loop once, and acknowledges the steps of all moves.
fn pass(world: &mut World, avoid: &mut MoveBackoff) {
    let mesh = world.state.mesh.clone();
    avoid.update_backoffs(&mesh, world.now_ms);
    let round = reconcile::round(&mesh, world.now_ms, avoid, &Loads::default());
    avoid.track_planned(&mesh, &round.begin);
    for moves in round.move_commands(&mesh, usize::MAX) {
        run(world, moves);
    }
    for end in round.end {
        run(world, end);
    }
    for shard in world.state.mesh.clone().moving_shards() {
        let (id, moving) = (shard.id.clone(), shard.moving.as_ref().unwrap());
        let (begun, step, end, by) = (moving.begun, moving.step, StepEnd::Acknowledged, None);
        run(
            world,
            EndMoveStep {
                id,
                begun,
                step,
                end,
                by,
            },
        );
    }
    world.now_ms += 100;
}

fn owner(world: &World) -> u8 {
    (0..=u8::MAX)
        .find(|number| shard(world, 0).owner == Some(peer_id(*number)))
        .unwrap()
}

#[test]
fn key_that_crashes_its_owner_ends_four_of_twenty_peers_in_a_minute_under_any_leaders() {
    for has_elections in [false, true] {
        let world = &mut running(20, 100);
        let (mut avoid, mut crashes, mut is_named) = (MoveBackoff::default(), 0, false);
        for _ in 0..600 {
            if peer(world, owner(world)).health == Health::Alive {
                crashes += 1;
                run(world, crash(owner(world), 1, 0));
            }
            if has_elections {
                avoid = MoveBackoff::default();
            }
            pass(world, &mut avoid);
            let troubles = avoid.shards.list(&world.state.mesh, world.now_ms);
            is_named |= troubles.iter().any(|trouble| trouble.shard.index == 0);
        }
        assert_eq!((crashes, is_named), (4, true), "{has_elections}");
    }
}

/// Runs the shards loop for some seconds.
fn pass_for(world: &mut World, avoid: &mut MoveBackoff, seconds: u64) {
    (0..seconds * 10).for_each(|_| pass(world, avoid));
}

fn has_braked_shard(world: &World, avoid: &MoveBackoff) -> bool {
    !avoid.shards.list(&world.state.mesh, world.now_ms).is_empty()
}

/// Kills a peer every 6 s, until a shard has to wait. Returns the number of kills, or none if 100 made no shard wait.
/// `choose` gets the running peers, oldest first.
fn kills_until_brake(peers: u8, is_replaced: bool, mut choose: impl FnMut(&World, &[u8]) -> u8) -> Option<u8> {
    let world = &mut running(peers, 60);
    let avoid = &mut MoveBackoff::default();
    let mut alive = Vec::from_iter(0..peers);
    for kills in 1..=100 {
        let victim = choose(world, &alive);
        alive.retain(|peer| *peer != victim);
        run(world, crash(victim, 1, 0));
        if has_braked_shard(world, avoid) {
            return Some(kills);
        }

        pass_for(world, avoid, 1);
        if is_replaced {
            start(world, peers + kills);
            alive.push(peers + kills);
        }
        pass_for(world, avoid, 5);
    }
    None
}

#[test]
fn key_that_crashes_its_owner_after_six_seconds_is_braked() {
    let crashes = [false, true].map(|is_replaced| kills_until_brake(6, is_replaced, |world, _| owner(world)));
    assert_eq!(crashes, [Some(3), Some(7)]);
}

#[test]
fn rolling_and_random_kills_brake_no_shard() {
    for peers in [2, 3, 6] {
        assert_eq!(kills_until_brake(peers, true, |_, alive| alive[0]), None, "{peers}");

        // A linear congruential generator, whose high bits are the random ones.
        let mut seed = u64::from(peers);
        let at_random = |_: &World, alive: &[u8]| {
            seed = seed.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
            alive[usize::from(seed.to_be_bytes()[0]) % alive.len()]
        };
        assert_eq!(kills_until_brake(peers, true, at_random), None, "{peers}");
    }
}

/// Returns a mesh in which a repair has just moved shard 0, and the shard's new owner.
fn repaired(avoid: &mut MoveBackoff) -> (World, u8) {
    let mut world = running(4, 8);
    let first = owner(&world);
    run(&mut world, crash(first, 1, 0));
    (0..2).for_each(|_| pass(&mut world, avoid));
    let second = owner(&world);
    assert_ne!(first, second);
    (world, second)
}

#[test]
fn restart_in_place_does_not_release_the_crash_brake() {
    let avoid = &mut MoveBackoff::default();
    let (mut world, second) = repaired(avoid);
    run(&mut world, crash(second, 1, 0));
    pass(&mut world, avoid);
    run(&mut world, join(second, 2));
    set_health(&mut world, second, Health::Alive);
    run(&mut world, crash(second, 2, 0));
    (0..290).for_each(|_| pass(&mut world, avoid));
    assert_eq!(owner(&world), second);
    (0..20).for_each(|_| pass(&mut world, avoid));
    assert_ne!(owner(&world), second);
}

#[test]
fn crash_brake_cancels_an_automatic_move_that_has_begun() {
    let avoid = &mut MoveBackoff::default();
    let (mut world, second) = repaired(avoid);
    run(&mut world, DrainPeer { id: peer_id(second) });
    pass(&mut world, avoid);
    assert!(shard(&world, 0).moving.is_some());
    run(&mut world, crash(second, 1, 0));
    (0..100).for_each(|_| pass(&mut world, avoid));
    assert_eq!(owner(&world), second);
}

/// Runs the shards loop while each owner of shard 0 reports a failed start. An owner needs `stop_ms` to give the shard up.
/// Returns the number of its owners in four minutes.
fn owners_of_unstarted_shard(stop_ms: u64) -> u64 {
    let (world, avoid) = (&mut running(8, 8), &mut MoveBackoff::default());
    let (first_epoch, end_ms) = (shard(world, 0).epoch, world.now_ms + 240_000);
    while world.now_ms < end_ms {
        let failure = ShardFailure {
            id: shard(world, 0).id.clone(),
            call: ShardCall::Start,
            error: "slow".to_owned(),
        };
        let report = Report {
            failures: vec![failure],
            ..Report::default()
        };
        let mut reports = Reports::new();
        reports.insert(peer_id(owner(world)), HeartbeatState::new(world.now_ms, report).into());
        avoid.shards.read_reports(&world.state.mesh, &reports, world.now_ms);
        if shard(world, 0).moving.is_some() {
            world.now_ms += stop_ms;
        }
        pass(world, avoid);
    }
    shard(world, 0).epoch - first_epoch + 1
}

#[test]
fn shard_whose_start_is_slow_stays_with_its_second_owner() {
    assert_eq!([0, 10_000].map(owners_of_unstarted_shard), [6, 2]);
}

#[test]
fn small_namespaces_of_a_service_spread_over_its_peers() {
    let world = &mut World::new();
    for number in 0..8 {
        let mut create = create(1, 0);
        create.create.id = format!("space-{number}").parse().unwrap();
        run(world, create);
        let operation = world.state.mesh.running_operations().next().unwrap().id.clone();
        let (owner, replicas) = (None, Vec::new());
        let placements = vec![statemachine::Placement { owner, replicas }];
        run(
            world,
            statemachine::ShapeNamespace {
                operation,
                done: 0,
                placements,
            },
        );
    }
    (0..8).for_each(|peer| start(world, peer));
    repair(world);
    assert!((0..8).all(|peer| world.state.mesh.owned_count(&peer_id(peer)) == 1));
}

#[test]
fn encodings_of_recovery() {
    let (mut world, mut text) = (World::at_level(4), String::new());
    run(&mut world, create(1, 0));
    let commands: [Command; 3] = [
        with_lease(0, 1, 3_000).into(),
        crash(0, 1, 5_000).into(),
        EndRestartWaits {}.into(),
    ];
    for command in commands {
        assert_eq!(
            refusal(&mut World::at_level(3), command.clone()),
            "feature_level_too_low"
        );
        world.now_ms += 600_000;
        let encoded = hex(&codec::encode(Format::Entry, &command));
        let recorded = world.propose(world.proposal(command));
        writeln!(text, "{} {encoded} {}", recorded.unit.action, hex(&recorded.bytes)).unwrap();
    }
    golden("level-4-recovery.txt", &text);
}
