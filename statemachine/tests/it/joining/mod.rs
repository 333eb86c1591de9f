//! Peers that register themselves.

mod dedicated;
mod indexes;
mod lifecycle;
mod limited;
mod placement;
mod recovery;
mod shares;
mod takeover;
mod zones;

use statemachine::{
    Command, CreateNamespace, CreateServiceNamespace, Hash, JoinPeer, LeavePeer, PlaceCopies, SetConfig,
    load::Loads,
    plan::{move_backoff::MoveBackoff, reconcile},
    record::{HandOff, Health, Ownership, Peer, RebalancePolicy},
};

use crate::{
    shards::{finish, observe, orders, spec},
    world::{World, peer_id, register},
};

fn secret(process: u8) -> Hash {
    Hash([process; 32])
}

/// Returns the join of a process to the service `shop`.
pub fn join(peer: u8, process: u8) -> JoinPeer {
    let Command::RegisterPeer(registration) = register(peer) else {
        unreachable!()
    };
    JoinPeer {
        id: registration.id,
        service: "shop".parse().unwrap(),
        spec: registration.spec,
        secret_hash: secret(process),
        credential_issued_s: Some(100),
        expired_since_ms: None,
    }
}

pub fn join_service(peer: u8, service: &str) -> JoinPeer {
    JoinPeer {
        service: service.parse().unwrap(),
        ..join(peer, 1)
    }
}

pub fn leave(peer: u8, process: u8) -> LeavePeer {
    LeavePeer {
        id: peer_id(peer),
        secret_hash: secret(process),
    }
}

pub fn create(shards: u32, replicas: u32) -> CreateServiceNamespace {
    CreateServiceNamespace {
        create: CreateNamespace {
            id: orders(),
            spec: spec(shards, replicas, HandOff::Exclusive),
        },
        rebalance: RebalancePolicy::default(),
        service: Some("shop".parse().unwrap()),
        ownership: Ownership::Affinity,
    }
}

/// Creates a namespace that names no service.
fn create_carts(world: &mut World) {
    run(
        world,
        CreateNamespace {
            id: "carts".parse().unwrap(),
            spec: spec(1, 0, HandOff::Exclusive),
        },
    );
}

/// Returns a mesh without peers, whose namespace `orders` belongs to the service `shop`.
pub fn shop(shards: u32, replicas: u32) -> World {
    let mut world = World::new();
    run(&mut world, create(shards, replicas));
    finish(&mut world, 500);
    world
}

/// Applies a command, and returns its number of changes.
#[track_caller]
pub fn run(world: &mut World, command: impl Into<Command>) -> usize {
    world.run(command.into()).unwrap().unit.changes().len()
}

#[track_caller]
pub fn refusal(world: &mut World, command: impl Into<Command>) -> &'static str {
    world.run(command.into()).unwrap_err().code()
}

pub fn set(world: &mut World, name: &str, value: u64) {
    run(
        world,
        SetConfig {
            set: [(name.to_owned(), value)].into(),
            reset: Vec::new(),
        },
    );
}

fn peer(world: &World, peer: u8) -> &Peer {
    world.state.mesh.peer(&peer_id(peer)).unwrap()
}

fn accepts(world: &World, peer: u8, process: u8) -> bool {
    world.state.mesh.accepts_peer_secret(&peer_id(peer), secret(process))
}

pub fn set_health(world: &mut World, number: u8, health: Health) {
    run(world, observe(&peer_id(number), peer(world, number).health, health));
}

/// Joins process 1 under a name, and makes it alive.
pub fn start(world: &mut World, peer: u8) {
    run(world, join(peer, 1));
    set_health(world, peer, Health::Alive);
}

/// Runs one round of the repair loop.
pub fn repair(world: &mut World) {
    let round = reconcile::round(
        &world.state.mesh,
        world.now_ms,
        &MoveBackoff::default(),
        &Loads::default(),
    );
    for removal in &round.readers {
        run(world, removal.clone());
    }
    for moves in round.move_commands(&world.state.mesh, usize::MAX) {
        run(world, moves);
    }
    for end in round.end {
        run(world, end);
    }
    run(world, PlaceCopies { copies: round.copies });
}
