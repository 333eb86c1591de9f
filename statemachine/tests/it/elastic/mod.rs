//! Elastic namespaces: ranges that split and merge, and readers.

pub mod generator;
mod joining;
mod namespaces;
mod ranges;
mod readers;
mod resize;

use statemachine::{
    CreateElasticNamespace, JoinPeerWithRanges, MergeShards, SetElasticPolicy, SetReaders, SplitShard, StepEnd,
    record::{Elastic, HashRange, Health, Namespace, Shard},
};

use crate::{
    joining::{join, leave, refusal, repair, run, set, set_health},
    shards::{end, finish, move_to, orders, shard, shard_id},
    world::{World, peer_id},
};

/// Returns the creation of the namespace `orders` of the service `shop`, which allows two readers.
pub fn create(replicas: u32) -> CreateElasticNamespace {
    CreateElasticNamespace {
        create: crate::joining::create(0, replicas),
        elastic: Elastic {
            readers_max: 2,
            ..Elastic::default()
        },
    }
}

fn join_with_ranges(peer: u8, process: u8) -> JoinPeerWithRanges {
    let (join, lease_ms) = (join(peer, process), None);
    JoinPeerWithRanges { join, lease_ms }
}

fn start(world: &mut World, peer: u8) {
    run(world, join_with_ranges(peer, 1));
    set_health(world, peer, Health::Alive);
}

/// Returns a mesh in which `p0` owns all 16 shards, and the other peers hold nothing.
pub fn running(peers: u8) -> World {
    running_with(peers, create(0))
}

fn running_with(peers: u8, create: CreateElasticNamespace) -> World {
    let mut world = World::new();
    run(&mut world, create);
    start(&mut world, 0);
    finish(&mut world, 5);
    (1..peers).for_each(|peer| start(&mut world, peer));
    world.now_ms += 600_000;
    world
}

fn namespace(world: &World) -> &Namespace {
    world.state.mesh.namespace(&orders()).unwrap()
}

fn range(world: &World, index: u32) -> HashRange {
    shard(world, index).range.unwrap()
}

pub fn shard_at(world: &World, hash: u64) -> Shard {
    world.state.mesh.shard_at(namespace(world), hash).unwrap().clone()
}

pub fn split(world: &World, index: u32, cuts: &[u64]) -> SplitShard {
    SplitShard {
        id: shard_id(index),
        epoch: shard(world, index).epoch,
        cuts: cuts.to_vec(),
    }
}

pub fn halve(world: &World, index: u32) -> SplitShard {
    split(world, index, &[range(world, index).middle_cut(64).unwrap()])
}

pub fn merge(world: &World, left: u32, right: u32) -> MergeShards {
    MergeShards {
        left: shard_id(left),
        right: shard_id(right),
        epochs: (shard(world, left).epoch, shard(world, right).epoch),
    }
}

pub fn set_readers(world: &World, index: u32, readers: &[u8]) -> SetReaders {
    SetReaders {
        id: shard_id(index),
        version: shard(world, index).meta.version,
        readers: readers.iter().copied().map(peer_id).collect(),
    }
}

fn limit_readers(readers_max: u32) -> SetElasticPolicy {
    SetElasticPolicy {
        id: orders(),
        policy: None,
        rebalance: None,
        readers_max,
    }
}

/// Acknowledges every step of the running moves.
fn finish_moves(world: &mut World) {
    let next = |world: &World| world.state.mesh.moving_shards().next().map(|shard| shard.id.index);
    while let Some(index) = next(world) {
        run(world, end(world, index, StepEnd::Acknowledged));
    }
}

fn move_shard(world: &mut World, index: u32, to: u8) {
    run(world, move_to(index, &peer_id(to)));
    finish_moves(world);
}

/// Runs the repair loop for enough rounds to move all shards of these tests.
fn settle(world: &mut World) {
    for _ in 0..20 {
        repair(world);
        finish_moves(world);
    }
}

#[track_caller]
fn scrub(world: &World) {
    assert_eq!(world.state.mesh.scrub_memory(&mut |_| true), Ok(()));
}
