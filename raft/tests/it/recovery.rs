//! Tests single-node recovery from every intermediate disk state.

use std::time::Duration;

use meshkit_raft::Handle;
use meshkit_raft::engine::Table;
use meshkit_raft::single::{OfflineNode, RecoveryRequest};
use meshkit_raft::testing::{self, Disks, Network, config, identity};
use statemachine::{Epoch, NodeId, Origin, TimelineId};

use crate::snapshots::{purged, short_log};
use crate::world::{World, register, soon};

fn read(disks: &Disks, node: u64) -> OfflineNode {
    let engines = disks.open();
    let standing = OfflineNode::read(&*engines.log, &*engines.state, &identity(node));
    standing.expect("a log that can be read")
}

fn recover(disks: &Disks, node: u64) {
    let recovered = RecoveryRequest {
        origin: Origin {
            actor: "alice".into(),
            ..Origin::default()
        },
        timeline: TimelineId(8),
        wall_ms: 1,
        epoch_floor: Epoch(7_000),
    };
    let standing = read(disks, node);
    let log = disks.open().log;
    standing.force_single(&*log, &identity(node), recovered).unwrap();
}

/// Starts a node that was recovered as the only member of its cluster.
async fn start(disks: &Disks, node: u64) -> Handle {
    let started = testing::start_node(&Network::default(), node, disks.open(), config()).await;
    let handle = started.unwrap();
    handle.wait_recovered(soon()).await.unwrap();
    handle
}

/// The index of the last row in a node's log.
fn log_end(disks: &Disks) -> u64 {
    let last = disks.log.keys(Table::Log).pop();
    last.map_or(0, |key| u64::from_be_bytes(key.try_into().unwrap()))
}

/// Recovers a node from its disks after each write and sync of a snapshot installation. Also checks the disks after
/// each step of the recovery itself.
async fn recover_at_every_step(wipe: bool) {
    let mut world = World::start(3, short_log()).await;
    world.propose(register(0)).await;
    let leader = world.leader().await;
    let node = world.followers(&leader)[0].node().0;
    world.stop(node).await;
    for n in 1..150 {
        world.propose(register(n)).await;
    }
    purged(&world).await;
    if wipe {
        world.disks[node as usize - 1] = Disks::default();
    }
    let disks = world.disks[node as usize - 1].clone();
    disks.record();
    world.boot(node).await;
    world.agree().await;
    world.stop(node).await;

    let mut behind = 0;
    for (number, step) in disks.steps().into_iter().enumerate() {
        for power_cut in [false, true] {
            let disks = step.fork();
            if power_cut {
                disks.log.power_loss(|_| 0);
                disks.state.power_loss(|_| 0);
            } else {
                disks.log.process_death();
                disks.state.process_death();
            }
            let before = read(&disks, node);
            if !before.members.contains_key(&NodeId(node)) {
                continue;
            }
            let is_behind = log_end(&disks) < before.last;
            disks.record();
            recover(&disks, node);
            for half in disks.steps() {
                half.log.power_loss(|_| 0);
                half.state.power_loss(|_| 0);
                if read(&half, node).members.len() > 1 {
                    recover(&half, node);
                }
                let after = read(&half, node);
                assert!(after.last > before.last, "step {number}: {before:?}, then {after:?}");
                assert_eq!(after.members.len(), 1, "step {number}");
            }
            if is_behind {
                behind += 1;
            }
            // Starts only a few of the nodes, because starting all would take minutes.
            if is_behind && behind <= 2 {
                let handle = start(&disks, node).await;
                assert_eq!(handle.view().state().mesh.peer_count(), 150, "step {number}");
                assert_eq!(handle.view().state().mesh.epoch(), Epoch(7_001), "step {number}");
                handle.propose(register(1000), soon()).await.unwrap();
                handle.shutdown(Duration::from_secs(10)).await.unwrap();
            }
        }
    }
    assert!(behind > 0, "no step had a snapshot installed and the log not purged");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn node_recovers_at_every_step_of_a_snapshot_install() {
    recover_at_every_step(false).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn wiped_node_recovers_at_every_step_of_a_snapshot_install() {
    recover_at_every_step(true).await;
}
