//! Restores a backup to empty disks as the first node of a new cluster, as `meshkit-node restore` does.

use std::error::Error;

use node::{
    Config,
    config::{sections::Member, value::Tables},
    offline::new_history::LostHistory,
};
use raft::engine::{Store, memory::Disk};
use statemachine::{Hash, NodeId, Position, Revision};

use super::{
    orders::{TakenBackup, endpoint},
    topology::CLUSTER,
};
use crate::world::{backup::Backup, layout::MESH};

/// The result of restoring one backup.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RestoreResult {
    /// The node that it was taken from.
    pub node: NodeId,
    /// The revision and audit chain that it must contain, acknowledged before it began.
    pub seen: (Revision, Hash),
    /// A summary of the backup and the restored mesh, or the error.
    pub outcome: Result<BackupSummary, String>,
}

/// The content of a valid backup.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct BackupSummary {
    /// Its position.
    pub position: Position,
    /// The audit chain there.
    pub chain: Hash,
    /// The digest of the state there, recomputed from its rows.
    pub digest: Hash,
    /// The oldest revision of its history.
    pub floor: Revision,
    /// Number of revisions in its history.
    pub revisions: u64,
    /// The position of the restored mesh's first command.
    pub to: Position,
    /// The position from which the restored mesh continues.
    pub from: Position,
}

/// Checks a backup and restores it.
#[must_use]
pub fn check_restore(taken: &TakenBackup) -> RestoreResult {
    RestoreResult {
        node: taken.node,
        seen: taken.seen,
        outcome: summarize(&taken.bytes).map_err(|error| error.to_string()),
    }
}

fn summarize(bytes: &[u8]) -> Result<BackupSummary, Box<dyn Error>> {
    let backup = Backup::verify(bytes)?;
    let (mesh, own) = (&backup.verified.state.mesh, endpoint(NodeId(1)));
    let mut config = Config::default();
    config.node.id = 1;
    config.mesh.id = MESH.to_owned();
    config.mesh.cluster = format!("{CLUSTER}-restored");
    config.mesh.members = Tables(vec![Member {
        id: 1,
        raft: own.raft,
        api: own.api,
    }]);
    let disks = [Store::Log, Store::State].map(Disk::new);
    let (lost, timeline) = (LostHistory::default(), u128::MAX);
    let done = backup.restore(disks.each_ref(), &config, lost, timeline, mesh.stamp().wall_ms)?;
    Ok(BackupSummary {
        position: mesh.position(),
        chain: mesh.chain(),
        digest: mesh.digest(),
        floor: mesh.floor(),
        revisions: backup.verified.contents.revisions,
        to: done.to,
        from: done.from,
    })
}
