//! Readers: who may be one, and when they go.

use statemachine::{
    AdvanceDrain, Command, CordonPeer, DeregisterPeer, DrainPeer, HoldAction, HoldShard, ReportCrash, plan::reconcile,
};

use super::*;

/// Returns a mesh in which `p0` owns shard 0, and `p1` and `p2` read it.
fn with_readers() -> World {
    let mut world = running(4);
    let command = set_readers(&world, 0, &[1, 2]);
    run(&mut world, command);
    world
}

#[test]
fn readers_are_indexed_and_leave_the_token_as_it_is() {
    let world = &mut with_readers();
    let mesh = &world.reload().mesh;
    assert_eq!(shard(world, 0).epoch, shard(world, 1).epoch);
    assert!(shard(world, 0).involves(&peer_id(1)) && mesh.read_by(&peer_id(1)).eq([&shard_id(0)]));
    assert_eq!(refusal(world, DeregisterPeer { id: peer_id(1) }), "peer_owns_shards");
    assert_eq!(run(world, set_readers(world, 0, &[1, 2])), 0);
    assert!(!reconcile::has_shards_to_place(&world.state.mesh));
}

#[test]
fn new_reader_must_be_eligible_and_a_current_one_may_stay() {
    let world = &mut with_readers();
    let stale = set_readers(world, 0, &[3]);
    for peer in [2, 3] {
        run(world, CordonPeer { id: peer_id(peer) });
    }
    let refused: [(&[u8], &str); 5] = [
        (&[0], "target_unfit"),
        (&[3], "target_unfit"),
        (&[9], "not_found"),
        (&[1, 1], "invalid_argument"),
        (&[1, 2, 3], "invalid_argument"),
    ];
    for (readers, code) in refused {
        assert_eq!(refusal(world, set_readers(world, 0, readers)), code, "{readers:?}");
    }
    run(world, set_readers(world, 0, &[2]));
    assert_eq!(refusal(world, stale), "shards_changed");
}

#[test]
fn reader_that_becomes_the_owner_stops_being_a_reader() {
    let world = &mut with_readers();
    move_shard(world, 0, 2);
    assert_eq!(shard(world, 0).readers, [peer_id(1)]);
}

#[test]
fn disabled_shard_has_no_readers() {
    let world = &mut with_readers();
    let (id, hold) = (shard_id(0), HoldAction::Disable);
    run(world, HoldShard { id, hold });
    assert_eq!(shard(world, 0).readers, []);
    assert_eq!(refusal(world, set_readers(world, 0, &[1])), "shard_transition");
}

#[test]
fn repair_removes_dead_drained_and_surplus_readers() {
    let crash = ReportCrash {
        leave: leave(2, 1),
        keep_for_ms: 60_000,
    };
    let causes: [Command; 4] = [
        leave(2, 1).into(),
        crash.into(),
        DrainPeer { id: peer_id(2) }.into(),
        limit_readers(1).into(),
    ];
    for cause in causes {
        let world = &mut with_readers();
        run(world, cause.clone());
        assert!(reconcile::has_shards_to_place(&world.state.mesh), "{cause:?}");
        repair(world);
        assert_eq!(shard(world, 0).readers, [peer_id(1)], "{cause:?}");
    }
}

#[test]
fn drain_of_a_reader_waits_for_its_removal_even_from_a_paused_shard() {
    let world = &mut with_readers();
    let (id, hold) = (shard_id(0), HoldAction::Pause);
    run(world, HoldShard { id, hold });
    run(world, DrainPeer { id: peer_id(1) });
    let drain = world.state.mesh.running_operations().next().unwrap().clone();
    assert_eq!(drain.detail, "owns nothing; is still a reader of 1 shard");
    let advance = |step| AdvanceDrain {
        operation: drain.id.clone(),
        step,
    };
    assert_eq!(refusal(world, advance(1)), "peer_owns_shards");
    repair(world);
    run(world, advance(1));
    run(world, advance(2));
    assert_eq!(world.state.mesh.running_operation_count(), 0);
}
