//! Shards go only to live peers of their namespace's service.

use statemachine::{
    BeginMoves, DrainPeer, Placement, ReshapeNamespace, ShapeNamespace,
    load::{Estimator, Scorers, eligible_owners},
    plan::{reshape, shards::PlacementPeers},
    presence::Reports,
    record::{MoveCause, ReshapeTarget},
};

use super::*;
use crate::shards::{move_to, shard, shard_id};

#[test]
fn peers_that_start_together_share_owners_and_replicas_without_moves() {
    let world = &mut shop(100, 1);
    (0..3).for_each(|peer| _ = run(world, join(peer, 1)));
    for number in 0..2 {
        repair(world);
        assert_eq!(world.state.mesh.unowned_count(), 100);
        set_health(world, number, Health::Alive);
    }
    // The third peer never comes alive.
    world.now_ms += 2_000;
    repair(world);
    assert_eq!(world.state.mesh.unowned_count(), 0);
    repair(world);
    assert_eq!(
        [0, 1, 2].map(|peer| world.state.mesh.involved_shard_count(&peer_id(peer))),
        [100, 100, 0]
    );
    assert!((45..=55).contains(&world.state.mesh.owned_count(&peer_id(0))));
}

#[test]
fn no_path_places_a_shard_outside_its_service() {
    let world = &mut World::new();
    create_carts(world);
    run(world, create(1, 1));
    start(world, 0);
    run(world, register(1));
    run(world, join_service(2, "carts"));
    let orders_of = |world: &World| world.state.mesh.namespace(&orders()).unwrap().clone();
    for stranger in [1, 2] {
        set_health(world, stranger, Health::Alive);
        let placements = vec![Placement {
            owner: Some(peer_id(stranger)),
            replicas: Vec::new(),
        }];
        let operation = orders_of(world).operation.unwrap();
        assert_eq!(
            refusal(
                world,
                ShapeNamespace {
                    operation,
                    done: 0,
                    placements
                }
            ),
            "operation_moved"
        );
    }
    finish(world, 1);
    repair(world);
    let (mesh, namespace, before) = (&world.state.mesh, orders_of(world), shard(world, 0));
    assert_eq!((&before.owner, before.replicas.len()), (&Some(peer_id(0)), 0));
    assert_eq!(eligible_owners(mesh, &namespace), [0]);
    let carts = mesh.namespace(&"carts".parse().unwrap()).unwrap();
    assert_eq!(PlacementPeers::of(mesh, carts).ids, [1, 2].map(peer_id));
    let target = reshape::target(mesh, &namespace, &namespace.spec, &Loads::default(), &|| true).unwrap();
    assert_eq!(target.peers, [peer_id(0)]);
    assert_eq!(refusal(world, DrainPeer { id: peer_id(0) }), "no_eligible_peer");
    for stranger in [1, 2].map(peer_id) {
        assert_eq!(refusal(world, move_to(0, &stranger)), "target_unfit");
        let moves = vec![(shard_id(0), before.epoch, stranger.clone(), MoveCause::Died)];
        assert_eq!(run(world, BeginMoves { moves, operation: None }), 0);
        let copies = vec![(shard_id(0), before.meta.version, vec![stranger.clone()])];
        assert_eq!(run(world, PlaceCopies { copies }), 0);
        let reshape = ReshapeNamespace {
            id: orders(),
            spec: namespace.spec.clone(),
            target: ReshapeTarget {
                peers: vec![stranger],
                ..target.clone()
            },
            moved_permille_max: Some(1_000),
        };
        assert_eq!(refusal(world, reshape), "target_unfit");
    }
}

#[test]
fn services_with_equal_selectors_are_repaired_and_pooled_apart() {
    let world = &mut shop(4, 0);
    create_carts(world);
    let operation = world.state.mesh.running_operations().next().unwrap().id.clone();
    let placements = vec![Placement {
        owner: None,
        replicas: Vec::new(),
    }];
    run(
        world,
        ShapeNamespace {
            operation,
            done: 0,
            placements,
        },
    );
    start(world, 0);
    run(world, join_service(1, "carts"));
    set_health(world, 1, Health::Alive);
    repair(world);
    let mesh = &world.state.mesh;
    assert_eq!([0, 1].map(|peer| mesh.owned_count(&peer_id(peer))), [4, 1]);
    let loads = Estimator::default().observe(mesh, &Reports::new(), &Scorers::default(), world.now_ms);
    assert_eq!(loads.recent.pools().len(), 2);
}
