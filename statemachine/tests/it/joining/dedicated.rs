//! A joined peer with the label `meshkit.namespace` holds only that namespace's shards.

use statemachine::{
    DrainPeer, FinalizeUpgrade, PatchPeer, Placement, ShapeNamespace,
    load::{Estimator, Scorers, eligible_owners},
    plan::hand_over::is_stuck,
    presence::Reports,
};

use super::*;
use crate::{
    elastic,
    shards::{move_to, reconcile_until_idle, shard},
};

const LABEL: &str = "meshkit.namespace";

/// Returns a mesh whose service `shop` has the namespaces `carts` and `orders`, each with 8 unowned shards.
fn two_namespaces(level: u32, replicas: u32) -> World {
    let mut world = World::at_level(level);
    for name in ["carts", "orders"] {
        let mut namespace = create(8, replicas);
        namespace.create.id = name.parse().unwrap();
        run(&mut world, namespace);
        let operation = world.state.mesh.running_operations().next().unwrap().id.clone();
        let placements = vec![
            Placement {
                owner: None,
                replicas: Vec::new()
            };
            8
        ];
        run(
            &mut world,
            ShapeNamespace {
                operation,
                done: 0,
                placements,
            },
        );
    }
    world
}

fn start_for(world: &mut World, peer: u8, process: u8, namespace: &str) {
    let mut command = join(peer, process);
    command.spec.labels.insert(LABEL, namespace);
    run(world, command);
    set_health(world, peer, Health::Alive);
}

fn label(peer: u8, namespace: &str) -> PatchPeer {
    PatchPeer {
        id: peer_id(peer),
        labels: [(LABEL.to_owned(), namespace.to_owned())].into(),
        metadata: Default::default(),
        remove_labels: Vec::new(),
        remove_metadata: Vec::new(),
    }
}

fn settle(world: &mut World) {
    world.now_ms += 2_000;
    reconcile_until_idle(world, |_| true);
}

/// Returns the number of shards of `carts` and of `orders` that a peer owns or holds a replica of.
fn held(world: &World, peer: u8) -> [usize; 2] {
    let (mesh, peer) = (&world.state.mesh, peer_id(peer));
    let all = || mesh.owned_by(&peer).chain(mesh.replicas_on(&peer));
    ["carts", "orders"].map(|name| all().filter(|id| id.namespace.as_str() == name).count())
}

#[test]
fn placement_moves_hand_over_and_repair_keep_to_the_namespace() {
    let world = &mut two_namespaces(5, 0);
    for (peer, namespace) in (0..).zip(["orders", "carts", "absent"]) {
        start_for(world, peer, 1, namespace);
    }
    settle(world);
    assert_eq!([0, 1, 2].map(|peer| held(world, peer)), [[0, 8], [8, 0], [0, 0]]);
    let refused = world.run(move_to(0, &peer_id(1))).unwrap_err().detail_at(5);
    assert!(refused.contains("dedicated to another namespace"), "{refused}");
    assert_eq!(refusal(world, DrainPeer { id: peer_id(0) }), "no_eligible_peer");
    assert!(is_stuck(&world.state.mesh, &Loads::default(), &peer_id(0), |_| None));

    // A peer without the label serves both namespaces.
    start(world, 3);
    run(world, leave(0, 1));
    settle(world);
    assert_eq!([1, 2, 3].map(|peer| held(world, peer)), [[8, 0], [0, 0], [0, 8]]);
    run(world, leave(1, 1));
    settle(world);
    assert_eq!(held(world, 3), [8, 8]);
}

#[test]
fn finalizing_level_5_separates_owners_replicas_and_pools() {
    let world = &mut two_namespaces(4, 1);
    let mut estimator = Estimator::default();
    let mut pools = |world: &World| {
        let loads = estimator.observe(&world.state.mesh, &Reports::new(), &Scorers::default(), world.now_ms);
        loads.recent.pools().len()
    };
    for (peer, namespace) in (0..).zip(["orders", "orders", "carts", "carts"]) {
        start_for(world, peer, 1, namespace);
    }
    settle(world);
    assert!((0..4).all(|peer| !held(world, peer).contains(&0)));
    assert_eq!(pools(world), 1);

    let (mesh, to) = ("m1".parse().unwrap(), 5);
    run(world, FinalizeUpgrade { mesh, to });
    assert_eq!(pools(world), 2);
    assert!(reconcile::has_shards_to_place(&world.reload().mesh));
    settle(world);
    assert_eq!(
        [0, 1, 2, 3].map(|peer| held(world, peer)),
        [[0, 8], [0, 8], [8, 0], [8, 0]]
    );
    assert!(!reconcile::has_shards_to_place(&world.state.mesh));
}

#[test]
fn shards_that_came_with_a_name_move_to_a_peer_that_serves_them() {
    let world = &mut two_namespaces(5, 0);
    start_for(world, 0, 1, "orders");
    settle(world);
    run(world, leave(0, 1));
    start_for(world, 0, 2, "carts");
    settle(world);
    assert_eq!(held(world, 0), [8, 8]);
    start_for(world, 1, 1, "orders");
    settle(world);
    assert_eq!([0, 1].map(|peer| held(world, peer)), [[8, 0], [0, 8]]);
}

#[test]
fn peer_of_another_namespace_is_no_reader() {
    let world = &mut elastic::running(3);
    run(world, elastic::set_readers(world, 0, &[1, 2]));
    run(world, label(1, "orders"));
    run(world, label(2, "carts"));
    repair(world);
    assert_eq!(shard(world, 0).readers, [peer_id(1)]);
    assert_eq!(refusal(world, elastic::set_readers(world, 0, &[1, 2])), "target_unfit");
}

#[test]
fn label_has_no_effect_on_a_registered_peer() {
    let world = &mut World::new();
    create_carts(world);
    run(world, register(0));
    run(world, label(0, "orders"));
    let mesh = &world.state.mesh;
    assert_eq!(
        eligible_owners(mesh, mesh.namespace(&"carts".parse().unwrap()).unwrap()),
        [0]
    );
}
