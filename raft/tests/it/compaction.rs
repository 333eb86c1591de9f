//! Tests that history below the floor is pruned from every disk, and is unreadable as soon as the floor moves.

use std::time::Duration;

use meshkit_raft::engine::Table;
use meshkit_raft::restore::Restore;
use meshkit_raft::testing::{self, config};
use meshkit_raft::{Config, Consistency, Error, Handle};
use statemachine::backup::{BackupVerifier, Decoder, Part};
use statemachine::record::Kind;
use statemachine::{CheckpointAudit, CompactHistory, Hash, MeshId, NodeId, PeerId, Record, Revision, UncordonPeer};

use crate::world::{World, peer, register, request, soon, until};

/// Checkpoints the chain at its head and compacts all earlier history. Returns the new floor.
async fn compact(world: &World) -> Revision {
    let view = world
        .leader()
        .await
        .read(Consistency::Linearizable, soon())
        .await
        .unwrap();
    let mesh = &view.state().mesh;
    let signed = mesh.position().revision;
    let checkpoint = CheckpointAudit {
        revision: signed,
        hash: mesh.chain(),
        node: NodeId(1),
        certificate: vec![1],
        signature: vec![2],
    };
    let recorded = world.propose(request(checkpoint.into())).await;
    let compaction = CompactHistory {
        mesh: MeshId::new("m1").unwrap(),
        to: Revision(recorded),
        // Older than any idempotency key that a retry may use.
        to_mesh_time_ms: 0,
    };
    world.propose(request(compaction.into())).await;
    world.agree().await;
    let floor = world.leader().await.view().state().mesh.floor();
    assert_eq!(floor, signed.next());
    floor
}

/// Returns the revision suffixes of a table's keys.
fn revisions(world: &World, node: u64, table: Table) -> Vec<u64> {
    let keys = world.disks[node as usize - 1].state.keys(table);
    let mut revisions: Vec<u64> = keys
        .iter()
        .map(|key| u64::from_be_bytes(*key.last_chunk::<8>().unwrap()))
        .collect();
    revisions.sort_unstable();
    revisions
}

/// Waits until nothing below the floor is on a node's disk.
async fn pruned(world: &World, node: u64, floor: Revision) {
    let gone = async {
        while [Table::History, Table::Index]
            .iter()
            .any(|table| revisions(world, node, *table).first() < Some(&floor.0))
        {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    };
    tokio::time::timeout(Duration::from_secs(20), gone).await.unwrap();
    let kept = revisions(world, node, Table::History);
    assert!(
        kept.iter().copied().eq(floor.0..floor.0 + kept.len() as u64),
        "{kept:?}"
    );
}

/// Checks that a node serves history from the floor on, and rejects older reads.
fn answers(node: &Handle, floor: Revision) {
    let view = node.view();
    let head = view.position().revision;
    let below = Revision(floor.0 - 1);
    let compacted = |error: Option<Error>| assert_eq!(error, Some(Error::Compacted { oldest: floor }));
    assert_eq!(view.oldest(), floor);
    assert!(view.unit(below).unwrap().is_none() && view.unit(floor).unwrap().is_some());
    compacted(view.units(below..=head, 10).err());
    compacted(view.units_newest_first(Revision(1)..=head, 100_000).err());
    compacted(view.each_unit(Revision(1)..=head, |_| Ok(())).err());
    compacted(view.changes_of(Kind::Peer, "p0", below..=head, 10).err());
    compacted(view.record_at(Kind::Peer, "p0", below).err());
    let units = view.units(floor..=head, 100_000).unwrap();
    assert_eq!(units.len() as u64, head.0 - below.0);
    let mut visited = 0;
    view.each_unit(floor..=head, |_| {
        visited += 1;
        Ok(())
    })
    .unwrap();
    assert_eq!(visited, units.len());
    assert_eq!(view.first_since(0).unwrap(), floor);
    assert_eq!(view.first_since(u64::MAX).unwrap(), head.next());
}

fn peer_at(node: &Handle, id: &PeerId, revision: Revision) -> Option<u64> {
    match node.view().record_at(Kind::Peer, id.as_str(), revision).unwrap() {
        Some(Record::Peer(peer)) => Some(peer.meta.version),
        None => None,
        other => panic!("{other:?}"),
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn history_below_floor_is_pruned_on_every_node() {
    let mut world = World::start(3, config()).await;
    // More than one batch.
    for n in 0..150 {
        world.propose(register(n)).await;
    }
    let floor = compact(&world).await;
    world.propose(register(200)).await;
    world.agree().await;
    for node in 1..=3 {
        pruned(&world, node, floor).await;
        answers(&world.nodes[&node], floor);
        // A peer last changed below the floor is still readable at any revision from the floor on.
        let node = &world.nodes[&node];
        assert_eq!(peer_at(node, &peer(3), floor), Some(1));
        assert_eq!(peer_at(node, &peer(200), floor), None, "it came later");
    }
    let cordon = statemachine::CordonPeer { id: peer(3) };
    let changed = world.propose(request(cordon.into())).await;
    world.propose(request(UncordonPeer { id: peer(3) }.into())).await;
    world.agree().await;
    for node in world.nodes.values() {
        let versions = [floor.0, changed - 1, changed, changed + 1].map(|at| peer_at(node, &peer(3), Revision(at)));
        assert_eq!(versions, [Some(1), Some(1), Some(2), Some(3)]);
    }
    // Pruned rows do not return after a restart.
    world.stop(2).await;
    world.boot(2).await;
    world.agree().await;
    pruned(&world, 2, floor).await;
    answers(&world.nodes[&2], floor);
    let again = compact(&world).await;
    assert!(again > floor);
    for node in 1..=3 {
        pruned(&world, node, again).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn interrupted_pruning_resumes_after_restart() {
    let mut world = World::start(3, config()).await;
    for n in 0..400 {
        world.propose(register(n)).await;
    }
    let away = world.followers(&world.leader().await)[0].node().0;
    let place = away as usize - 1;
    world.agree().await;
    world.disks[place].record();
    let floor = compact(&world).await;
    pruned(&world, away, floor).await;
    world.stop(away).await;
    // Cuts the power between two writes of the pruning, of which a flush has saved the first.
    let is_half_pruned = world.disks[place].steps().into_iter().any(|disks| {
        disks.state.open().flush().unwrap();
        disks.log.power_loss(|_| 0);
        disks.state.power_loss(|_| 0);
        world.disks[place] = disks;
        (2..floor.0).contains(&revisions(&world, away, Table::History)[0])
    });
    assert!(is_half_pruned);
    world.boot(away).await;
    world.propose(register(500)).await;
    world.agree().await;
    pruned(&world, away, floor).await;
    answers(&world.nodes[&away], floor);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_snapshot_carries_nothing_from_below_the_floor() {
    let short_log = Config {
        snapshot_after_entries: 50,
        keep_entries: 5,
        purge_batch: 1,
        ..config()
    };
    let mut world = World::start(3, short_log).await;
    for n in 0..120 {
        world.propose(register(n)).await;
    }
    let floor = compact(&world).await;
    for n in 200..260 {
        world.propose(register(n)).await;
    }
    let leader = world.leader().await;
    let mut status = leader.watch_status();
    let cut = status.wait_for(|s| s.purged_index.is_some_and(|index| index > floor.0));
    tokio::time::timeout(Duration::from_secs(20), cut)
        .await
        .unwrap()
        .unwrap();
    let added = world.boot_new().await;
    let endpoint = testing::endpoint(added);
    leader.add_learner(NodeId(added), endpoint, soon()).await.unwrap();
    world.agree().await;
    pruned(&world, added, floor).await;
    answers(&world.nodes[&added], floor);
    assert_eq!(peer_at(&world.nodes[&added], &peer(3), floor), Some(1));
    assert_ne!(world.nodes[&added].view().state().mesh.chain(), Hash::default());
}

/// Returns the number of compressed blocks of history on a node's disk.
fn blocks(world: &World, node: u64) -> usize {
    let keys = world.disks[node as usize - 1].state.keys(Table::History);
    keys.iter().filter(|key| key.len() > 12).count()
}

async fn register_many(world: &World, peers: std::ops::Range<usize>) {
    let peers: Vec<usize> = peers.collect();
    for some in peers.chunks(50) {
        futures::future::join_all(some.iter().map(|n| world.propose(register(*n)))).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn compressed_history_survives_compaction_restart_snapshot_and_backup() {
    let short_log = Config {
        snapshot_after_entries: 5,
        keep_entries: 1,
        purge_batch: 1,
        ..config()
    };
    let mut world = World::start(1, short_log).await;
    register_many(&world, 0..100).await;
    let signed = world.nodes[&1].view();
    let (at, hash) = (signed.position().revision, signed.state().mesh.chain());
    let written = signed.units(Revision(1)..=at, 1_000).unwrap();
    drop(signed);
    let checkpoint = CheckpointAudit {
        revision: at,
        hash,
        node: NodeId(1),
        certificate: vec![1],
        signature: vec![2],
    };
    world.propose(request(checkpoint.into())).await;
    register_many(&world, 100..600).await;
    until("blocks", || blocks(&world, 1) > 0).await;
    assert_eq!(world.nodes[&1].view().units(Revision(1)..=at, 1_000).unwrap(), written);

    // The new floor is inside a block.
    let (mesh, floor) = (MeshId::new("m1").unwrap(), at.next());
    let compaction = CompactHistory {
        mesh,
        to: floor,
        to_mesh_time_ms: 0,
    };
    world.propose(request(compaction.into())).await;
    world.stop(1).await;
    world.boot(1).await;
    let before = blocks(&world, 1);
    register_many(&world, 600..1_000).await;
    until("more blocks", || blocks(&world, 1) > before).await;
    let leader = world.leader().await;
    until("a purged log", || leader.status().purged_index.is_some()).await;
    let added = world.boot_new().await;
    let endpoint = testing::endpoint(added);
    leader.add_learner(NodeId(added), endpoint, soon()).await.unwrap();
    until("the snapshot", || {
        world.nodes[&added].status().initialized && world.nodes[&added].status().leader.is_some()
    })
    .await;
    world.agree().await;
    assert!(blocks(&world, added) > 0);
    for node in world.nodes.values() {
        answers(node, floor);
        assert_eq!(peer_at(node, &peer(3), floor), Some(1));
        let (mut backup, mut decoder) = (node.backup().await.unwrap(), Decoder::new());
        while let Some(piece) = backup.next().await.unwrap() {
            decoder.push(&piece);
        }
        let mut verifier = BackupVerifier::new();
        let disks = testing::Disks::default();
        let mut restore = Restore::begin(disks.log.open(), disks.state.open(), &testing::identity(1)).unwrap();
        let end = loop {
            let part = decoder.next_part().unwrap().unwrap();
            verifier.verify_part(&part).unwrap();
            match part {
                Part::Header(_) => {}
                Part::Rows(rows) => restore.write_rows(rows).unwrap(),
                Part::End(end) => break end,
            }
        };
        verifier.finish(end).unwrap();
        let restored = disks.state.keys(Table::History);
        assert!((1..50).contains(&restored.len()), "a restore writes blocks");
    }
}
