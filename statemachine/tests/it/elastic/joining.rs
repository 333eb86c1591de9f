//! Processes that cannot serve ranges, and takeovers.

use statemachine::{FenceShards, Rejection};

use super::*;

/// Gives the service `shop` a fixed namespace too. Its shards are not created.
fn add_fixed_namespace(world: &mut World) {
    let mut carts = crate::joining::create(1, 0);
    carts.create.id = "carts".parse().unwrap();
    run(world, carts);
}

#[test]
fn old_process_joins_only_a_service_with_a_fixed_namespace_and_gets_no_range() {
    let world = &mut running(1);
    assert_eq!(refusal(world, join(1, 1)), "client_too_old");
    add_fixed_namespace(world);
    crate::joining::start(world, 1);
    assert_eq!(refusal(world, move_to(0, &peer_id(1))), "target_unfit");
    assert_eq!(refusal(world, set_readers(world, 0, &[1])), "target_unfit");
    run(world, leave(0, 1));
    world.now_ms += 600_000;
    let (backoff, loads) = Default::default();
    let round = statemachine::plan::reconcile::round(&world.state.mesh, world.now_ms, &backoff, &loads);
    assert_eq!((round.begin.len(), round.stuck), (0, 16));
    // A repeated join may add ranges, for example after an upgrade was finalized.
    run(world, join_with_ranges(1, 1));
    settle(world);
    assert_eq!(world.state.mesh.owned_count(&peer_id(1)), 16);
}

#[test]
fn old_process_gets_a_name_only_after_its_elastic_shards_have_moved() {
    let world = &mut running(4);
    add_fixed_namespace(world);
    run(world, set_readers(world, 0, &[1]));
    run(world, move_to(1, &peer_id(2)));
    // The peers are the owner, a reader, and the target of a move.
    for peer in 0..3 {
        run(world, leave(peer, 1));
        let refused = world.run(join(peer, 2).into()).err();
        assert_eq!(refused, Some(Rejection::NameHoldsRanges { peer: peer_id(peer) }));
    }
    settle(world);
    for peer in 0..3 {
        run(world, join(peer, 2));
    }
    assert_eq!(world.state.mesh.owned_count(&peer_id(3)), 16);
}

#[test]
fn takeover_fences_every_shard_before_one_can_split() {
    let world = &mut running(1);
    for first in (0..40).map(|round| round * 7) {
        let cuts: Vec<u64> = (first + 1..=first + 7).collect();
        run(world, split(world, shard_at(world, first).id.index, &cuts));
    }
    let before = world.state.mesh.clone();
    run(world, leave(0, 1));
    run(world, join_with_ranges(0, 2));
    set_health(world, 0, Health::Alive);
    assert_eq!(
        refusal(world, halve(world, shard_at(world, 280).id.index)),
        "owner_not_ready"
    );
    run(world, FenceShards { id: peer_id(0) });
    assert!(
        before
            .shards_of(&orders())
            .all(|old| shard(world, old.id.index).epoch > old.epoch)
    );
    set_health(world, 0, Health::Alive);
    run(world, halve(world, 15));
}
