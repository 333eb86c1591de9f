//! Copies spread over the zones again after an outage of one.

use statemachine::{plan::zones, record::StrategyKind};

use super::*;
use crate::shards::reconcile_until_idle;

/// Starts a new process. Peers 0 and 1 are in zone `a`, and the others in `b`.
fn start_in_zone(world: &mut World, peer: u8, process: u8) {
    let mut command = join(peer, process);
    command.spec.zone = if peer < 2 { "a" } else { "b" }.into();
    run(world, command);
    set_health(world, peer, Health::Alive);
}

fn spread(world: &mut World) -> usize {
    let copies = zones::spread(&world.state.mesh, &Loads::default(), world.now_ms);
    run(world, PlaceCopies { copies })
}

#[test]
fn copies_return_to_a_zone_once_its_peers_have_settled() {
    let (world, mut namespace) = (&mut World::new(), create(30, 1));
    namespace.create.spec.strategy = StrategyKind::Locality;
    run(world, namespace);
    finish(world, 500);
    (0..4).for_each(|peer| start_in_zone(world, peer, 1));
    world.now_ms += 60_000;
    reconcile_until_idle(world, |_| true);
    let crowded = |world: &World| zones::crowded_shards(&world.state.mesh).count();
    assert_eq!((crowded(world), spread(world)), (0, 0));

    (2..4).for_each(|peer| _ = run(world, leave(peer, 1)));
    reconcile_until_idle(world, |_| true);
    assert_eq!((crowded(world), spread(world)), (30, 0));

    (2..4).for_each(|peer| start_in_zone(world, peer, 2));
    assert_eq!((crowded(world), spread(world)), (30, 0));
    world.now_ms += 10_000;
    assert_eq!((spread(world), crowded(world), spread(world)), (30, 0, 0));
    let held = [2, 3].map(|peer| world.state.mesh.involved_shard_count(&peer_id(peer)));
    assert!(held.iter().all(|count| (8..=22).contains(count)), "{held:?}");
}
