//! Restores a backup to empty disks as the first node of a new cluster, as `meshkit-node restore` does.

use raft::{
    Identity,
    engine::{Store, memory::Disk},
    restore::Restore,
};
use statemachine::{
    ClusterId, Conditions, Epoch, Hash, MeshId, NodeId, Origin, Position, Proposal, RestoreMesh, Revision, Stamp,
    TimelineId,
    backup::{BackupVerifier, Decoder, Part},
};

use crate::{
    clock,
    network::{CLUSTER, MESH},
    orders::{TakenBackup, endpoint},
};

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
        outcome: restore(&taken.bytes),
    }
}

fn restore(bytes: &[u8]) -> Result<BackupSummary, String> {
    let (mut decoder, mut check) = (Decoder::new(), BackupVerifier::new());
    let (mut all, mut end) = (Vec::new(), None);
    decoder.push(bytes);
    while let Some(part) = decoder.next_part().map_err(|error| error.to_string())? {
        check.verify_part(&part).map_err(|error| error.to_string())?;
        match part {
            Part::Rows(rows) => all.push(rows),
            Part::End(found) => end = Some(found),
            Part::Header(_) => {}
        }
    }
    decoder.finish().map_err(|error| error.to_string())?;
    let end = end.ok_or("the backup has no end marker")?;
    let checked = check.finish(end).map_err(|error| error.to_string())?;
    let (contents, mesh) = (&checked.contents, &checked.state.mesh);

    let id = |error: statemachine::InvalidId| error.to_string();
    let identity = Identity {
        mesh: MeshId::new(MESH).map_err(id)?,
        cluster: ClusterId::new(&format!("{CLUSTER}-restored")).map_err(id)?,
        node: NodeId(1),
    };
    let proposal = Proposal {
        stamp: Stamp {
            mesh_time_ms: contents.header.stamp.mesh_time_ms,
            wall_ms: clock::EPOCH_MS,
        },
        origin: Origin::default(),
        conditions: Conditions::default(),
        command: RestoreMesh {
            mesh: identity.mesh.clone(),
            cluster: identity.cluster.clone(),
            timeline: TimelineId(2),
        }
        .into(),
    };
    let disks = [Store::Log, Store::State].map(Disk::new);
    let [log, state] = [&disks[0], &disks[1]].map(Disk::open);
    let mut restore = Restore::begin(log, state, &identity).map_err(|error| error.to_string())?;
    for rows in all {
        restore.write_rows(rows).map_err(|error| error.to_string())?;
    }
    let members = [(identity.node, endpoint(identity.node))];
    let done = restore.finish(&contents.header, &members, proposal, Epoch(clock::EPOCH_MS));
    let done = done.map_err(|error| error.to_string())?;
    Ok(BackupSummary {
        position: mesh.position(),
        chain: mesh.chain(),
        digest: mesh.digest(),
        floor: mesh.floor(),
        revisions: contents.revisions,
        to: done.to,
        from: done.from,
    })
}
