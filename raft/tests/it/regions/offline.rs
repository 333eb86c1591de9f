//! A recovered or restored cluster starts fenced if the mesh has other clusters.

use meshkit_raft::restore::Restore;
use meshkit_raft::single::{OfflineNode, RecoveryRequest};
use meshkit_raft::testing::{config, identity};
use statemachine::{Epoch, Position, RestoreMesh, Revision, Role};

use super::*;

async fn assert_fenced_until_promoted(node: &Handle, position: Position, action: &str) {
    let view = node.view();
    assert_eq!((view.state().role(), view.position()), (Role::Fenced, position));
    let trail = view.cluster_trail(0, 99).unwrap();
    let is_noted = |command: &_| matches!(command, cluster::Command::Note { note, .. } if note.action == action && note.actor == "alice");
    assert!(trail.iter().any(|entry| is_noted(&entry.command)), "{trail:?}");
    assert_eq!(
        trail.last().map(|last| (last.chain, last.sequence)),
        Some(view.state().cluster.audit_head())
    );
    assert_eq!(view.cluster_trail(1, 1).unwrap(), trail[1..2]);
    assert!(view.cluster_trail(u64::MAX, 1).unwrap().is_empty());
    describe(node, FEATURE_LEVEL).await;
    seize(node).await;
    write(node, 7..8).await;
}

#[tokio::test(start_paused = true)]
async fn recovery_fences_even_if_only_the_log_knows_the_other_cluster() {
    let mut region = Region::active(3, config()).await;
    region.world.agree().await;
    let position = region.leader().await.view().position();
    region.cut_power(1).await;
    let disks = region.world.disks[0].clone();
    let engines = disks.open();
    let standing = OfflineNode::read(&*engines.log, &*engines.state, &identity(1)).unwrap();
    assert_eq!(standing.position.revision, Revision(0));
    let recovered = RecoveryRequest {
        origin: init().origin,
        timeline: TimelineId(8),
        wall_ms: 1,
        epoch_floor: Epoch(0),
    };
    standing.force_single(&*engines.log, &identity(1), recovered).unwrap();
    let node = Region::on("c1", vec![disks], config()).await.leader().await;
    assert_fenced_until_promoted(&node, position, "mesh.recover").await;
}

#[tokio::test(start_paused = true)]
async fn restore_fences_and_begins_no_timeline() {
    let Image { header, rows } = Image::of(&Region::active(1, config()).await.leader().await).await;
    let (disks, own) = (
        Disks::default(),
        Identity {
            cluster: id("c3"),
            ..identity(1)
        },
    );
    let mut restore = Restore::begin(disks.log.open(), disks.state.open(), &own).unwrap();
    restore.write_rows(rows).unwrap();
    let command = RestoreMesh {
        mesh: own.mesh,
        cluster: own.cluster,
        timeline: TimelineId(8),
    };
    let proposal = request(command.into()).stamp(header.stamp);
    restore
        .finish(&header, &[(NodeId(1), testing::endpoint(1))], proposal, Epoch(0))
        .unwrap();
    let node = Region::on("c3", vec![disks], config()).await.leader().await;
    assert_fenced_until_promoted(&node, header.position, "mesh.restore").await;
}
