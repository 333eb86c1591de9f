//! One process at a time holds a name, and each serves under its own fencing tokens.

use proptest::prelude::*;
use statemachine::{
    CordonPeer, FenceShards, ObservePeers, StepEnd,
    presence::{Condition, ReplicatedHealth, Report, Table, Terms},
    record::PeerStatus,
};

use super::*;
use crate::shards::{end, move_to, shard};

fn evaluate(world: &mut World, table: &mut Table) {
    let seen = table
        .evaluate(world.now_ms, ReplicatedHealth::all(&world.state.mesh))
        .transitions;
    let count = seen.len();
    assert_eq!(
        run(world, ObservePeers { seen }),
        count,
        "the leader would repeat a verdict that apply ignores"
    );
}

#[test]
fn takeover_raises_every_token_before_the_peer_is_alive() {
    let world = &mut shop(450, 0);
    start(world, 0);
    repair(world);
    let epoch = shard(world, 0).epoch;
    run(world, CordonPeer { id: peer_id(0) });
    assert_eq!(refusal(world, join(0, 2)), "name_in_use");
    run(world, leave(0, 1));
    run(world, join(0, 2));
    assert_eq!(refusal(world, leave(0, 1)), "unauthenticated");
    for _ in 0..2 {
        set_health(world, 0, Health::Alive);
        assert_eq!(peer(world, 0).health, Health::Unknown);
        run(world, FenceShards { id: peer_id(0) });
    }
    assert_eq!(run(world, FenceShards { id: peer_id(0) }), 0);
    assert!((0..450).all(|index| shard(world, index).epoch == epoch + 1));
    set_health(world, 0, Health::Alive);
    assert_eq!(
        (peer(world, 0).health, peer(world, 0).status),
        (Health::Alive, PeerStatus::Cordoned)
    );
}

#[test]
fn move_does_not_wait_for_a_source_that_was_taken_over() {
    let world = &mut shop(1, 0);
    start(world, 0);
    repair(world);
    start(world, 1);
    run(world, move_to(0, &peer_id(1)));
    run(world, end(world, 0, StepEnd::Acknowledged));
    run(world, leave(0, 1));
    run(world, join(0, 2));
    repair(world);
    assert_eq!(shard(world, 0).owner, Some(peer_id(1)));
}

#[test]
fn expiry_of_an_earlier_suspicion_does_not_free_the_name() {
    let world = &mut shop(1, 0);
    start(world, 0);
    set_health(world, 0, Health::Suspect);
    let takeover = JoinPeer {
        expired_since_ms: Some(world.now_ms),
        ..join(0, 2)
    };
    run(&mut world.clone(), takeover.clone());
    world.now_ms += 20_000;
    for health in [Health::Alive, Health::Suspect] {
        set_health(world, 0, health);
        assert_eq!(refusal(world, takeover.clone()), "name_in_use");
    }
}

#[test]
fn joiner_without_heartbeats_of_its_own_dies() {
    let world = &mut shop(1, 0);
    let table = &mut Table::new(Terms::default(), 0);
    start(world, 0);
    let old = ReplicatedHealth::of(peer(world, 0));
    run(world, leave(0, 1));
    run(world, join(0, 2));
    for _ in 0..5 {
        assert_eq!(peer(world, 0).health, Health::Unknown);
        world.now_ms += 1_000;
        table.record_heartbeat(&peer_id(0), old, world.now_ms, Report::default());
        evaluate(world, table);
    }
    assert_eq!(peer(world, 0).health, Health::Dead);
    table.record_heartbeat(
        &peer_id(0),
        ReplicatedHealth::of(peer(world, 0)),
        world.now_ms,
        Report::default(),
    );
    let late = Report {
        condition: Condition::Leaving,
        ..Report::default()
    };
    table.record_heartbeat(&peer_id(0), old, world.now_ms, late);
    assert_eq!(table.state_of(&peer_id(0)).unwrap().report.condition, Condition::Ready);
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    #[test]
    fn processes_under_one_name_share_no_lease_time_and_no_token(steps in prop::collection::vec((0..20_u8, 0..2_u8, 0..2_500_u64), 200)) {
        let world = &mut shop(1, 0);
        start(world, 0);
        repair(world);
        let (id, mut table) = (peer_id(0), Table::new(Terms::default(), world.now_ms));
        let (mut lease_end_ms, mut token) = ([0; 2], [0; 2]);
        for (action, process, elapsed_ms) in steps {
            world.now_ms += elapsed_ms;
            let (known, now_ms) = (ReplicatedHealth::of(peer(world, 0)), world.now_ms);
            let (own, other) = (usize::from(process), usize::from(1 - process));
            match action {
                0 => table = Table::new(Terms::default(), now_ms),
                1 => {
                    lease_end_ms[own] = 0;
                    _ = world.run(leave(0, process).into());
                }
                2..7 => {
                    let expired_since_ms = table.lease_expired(&id, known, now_ms).then_some(known.since_ms);
                    _ = world.run(JoinPeer { expired_since_ms, ..join(0, process) }.into());
                }
                7..12 => evaluate(world, &mut table),
                _ if accepts(world, 0, process) => {
                    prop_assert!(lease_end_ms[other] <= now_ms);
                    let lease_ms = table.record_heartbeat(&id, known, now_ms, Report::default());
                    if lease_ms > 0 {
                        (lease_end_ms[own], token[own]) = (now_ms + lease_ms, shard(world, 0).epoch);
                        prop_assert!(token[own] > token[other]);
                    }
                }
                _ => {}
            }
        }
    }
}
