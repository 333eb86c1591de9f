//! One service cannot use up another's share of a limit. Each test also runs at feature level 4, whose logs must replay.

use statemachine::{
    CreatePlan, DrainPeer, DrainPeers, PLANS_PENDING_MAX, Placement, ShapeNamespace,
    record::{LoadUnit, MoveReason, PeerShare, PlanBody, PlanPurpose, PlannedMove},
};

use super::*;

/// The first peer of `payments`.
const PAYMENTS: u8 = 60;

/// Creates a service whose peers share its shards.
fn add_service(world: &mut World, name: &str, peers: std::ops::Range<u8>, shards: u32) {
    let mut create = create(shards, 0);
    (create.create.id, create.service) = (name.parse().unwrap(), name.parse().ok());
    run(world, create);
    for peer in peers.clone() {
        run(world, join_service(peer, name));
        set_health(world, peer, Health::Alive);
    }
    let mut owners = peers.cycle().map(|peer| Placement {
        owner: Some(peer_id(peer)),
        replicas: Vec::new(),
    });
    while let Some(running) = world.state.mesh.clone().running_operations().next() {
        let (operation, done) = (running.id.clone(), running.done);
        let placements = owners.by_ref().take((shards - done).min(200) as usize).collect();
        run(
            world,
            ShapeNamespace {
                operation,
                done,
                placements,
            },
        );
    }
}

/// Returns a mesh in which `orders` has 1,000 shards on 60 peers, and `payments` has 30 on 3.
fn two_services(level: u32) -> World {
    let mut world = World::at_level(level);
    add_service(&mut world, "orders", 0..PAYMENTS, 1_000);
    add_service(&mut world, "payments", PAYMENTS..PAYMENTS + 3, 30);
    world.now_ms += 600_000;
    world
}

fn moving(world: &World, namespace: &str) -> usize {
    world
        .state
        .mesh
        .moving_shards()
        .filter(|shard| shard.id.namespace.as_str() == namespace)
        .count()
}

#[test]
fn repair_begins_while_another_service_holds_all_moves() {
    for (level, repaired) in [(4, 0), (5, 10)] {
        let world = &mut two_services(level);
        (0..20).for_each(|peer| _ = run(world, leave(peer, 1)));
        repair(world);
        assert_eq!(moving(world, "orders"), 256);
        run(world, leave(PAYMENTS, 1));
        repair(world);
        assert_eq!((moving(world, "orders"), moving(world, "payments")), (256, repaired));
    }
}

#[test]
fn shares_of_many_services_stay_within_four_times_the_limit() {
    let world = &mut World::new();
    set(world, "limits.moves", 2);
    (0..10).for_each(|number| add_service(world, &format!("s{number}"), 2 * number..2 * number + 2, 8));
    world.now_ms += 600_000;
    (0..10).for_each(|number| _ = run(world, leave(2 * number, 1)));
    repair(world);
    let counts = Vec::from_iter((0..10).map(|number| moving(world, &format!("s{number}"))));
    assert_eq!(counts, [2, 1, 1, 1, 1, 1, 1, 0, 0, 0]);
}

/// Returns a plan that moves one shard to the next peer.
fn plan(world: &World, from: u8) -> CreatePlan {
    let (mesh, from, to) = (&world.state.mesh, peer_id(from), peer_id(from + 1));
    let shard = mesh.shard(mesh.owned_by(&from).next().unwrap()).unwrap();
    let share = |peer| PeerShare {
        peer,
        load: 10,
        share: 10,
        shards: 10,
        unit: LoadUnit::Load,
        scale: 1,
    };
    let before = [from.clone(), to.clone()].map(share).into();
    let planned = PlannedMove {
        shard: shard.id.clone(),
        epoch: shard.epoch,
        from,
        to,
        load: 1,
        reason: MoveReason::Relieve,
    };
    CreatePlan {
        purpose: PlanPurpose::Load,
        namespace: Some(shard.id.namespace.clone()),
        body: PlanBody::new(before, vec![planned], Vec::new()),
    }
}

/// Counts the commands that are applied before one hits a limit.
fn count_until_exhausted(world: &mut World, commands: impl IntoIterator<Item = impl Into<Command>>) -> u64 {
    let results = commands.into_iter().map(|command| world.run(command.into()));
    let results = results.map(|result| result.inspect_err(|refusal| assert_eq!(refusal.code(), "resource_exhausted")));
    results.take_while(Result::is_ok).count() as u64
}

#[test]
fn pending_plans_of_one_service_leave_room_for_another() {
    for (level, share) in [(4, 0), (5, PLANS_PENDING_MAX / 2)] {
        let world = &mut two_services(level);
        let counts = [0, PAYMENTS].map(|peer| {
            let plans = vec![plan(world, peer); 100];
            count_until_exhausted(world, plans)
        });
        assert_eq!(counts, [PLANS_PENDING_MAX, share]);
    }
}

fn drain(peer: u8) -> DrainPeer {
    DrainPeer { id: peer_id(peer) }
}

#[test]
fn drains_of_one_service_leave_operations_for_another() {
    for (level, share) in [(4, 0), (5, 1)] {
        let world = &mut two_services(level);
        set(world, "limits.operations_running", 3);
        let counts = [0..9, PAYMENTS..PAYMENTS + 2].map(|peers| count_until_exhausted(world, peers.map(drain)));
        assert_eq!(counts, [3, share]);
    }
}

#[test]
fn minimum_of_active_peers_counts_only_the_live_peers_of_the_service() {
    for level in [4, 5] {
        let world = &mut two_services(level);
        set(world, "policy.peers_active_min", 2);
        run(world, leave(PAYMENTS, 1));
        let refusal = world
            .run(drain(PAYMENTS + 1).into())
            .err()
            .map(|refusal| refusal.detail());
        let expected = "service `payments` would be left with 1 active peers in cluster `c1`; at least 2 have to stay";
        assert_eq!(refusal.as_deref(), (level == 5).then_some(expected));
        run(world, drain(0));
    }
}

#[test]
fn drain_by_selector_leaves_the_minimum_of_each_service() {
    for level in [4, 5] {
        let world = &mut two_services(level);
        set(world, "policy.peers_active_min", 1);
        let mut spare = join_service(99, "orders");
        spare.spec.labels = Default::default();
        run(world, spare);
        let all = DrainPeers {
            selector: "zone=a".to_owned(),
            at_once: 1,
            deadline_ms: None,
            forced: false,
            expected: Vec::new(),
        };
        let refusal = world.run(all.into()).err().map(|refusal| refusal.code());
        assert_eq!(refusal, (level == 5).then_some("active_peers_low"));
    }
}
