//! Restores a backup to empty disks as the first node of a new cluster, as `meshkit-node restore` does.

use std::error::Error;

use node::{
    Config,
    config::{sections::Member, value::Tables},
    offline::{
        engine_failure,
        new_history::{LostHistory, NewHistory},
        restore::{check_matches_config, write_stores},
    },
};
use raft::{
    engine::{Store, memory::Disk},
    restore::RestoreSummary,
};
use statemachine::{
    Hash, NodeId, Origin, Position, Revision,
    backup::{BackupVerifier, Decoder, Part, Row, VerifiedBackup},
};

use super::{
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

/// A backup whose checksums, digest and audit chain are valid.
pub(crate) struct Backup {
    pub verified: VerifiedBackup,
    rows: Vec<Vec<Row>>,
}

impl Backup {
    pub fn verify(bytes: &[u8]) -> Result<Self, Box<dyn Error>> {
        let (mut decoder, mut check) = (Decoder::new(), BackupVerifier::new());
        let (mut rows, mut end) = (Vec::new(), None);
        decoder.push(bytes);
        while let Some(part) = decoder.next_part().map_err(|error| error.to_string())? {
            check.verify_part(&part).map_err(|error| error.to_string())?;
            match part {
                Part::Rows(some) => rows.push(some),
                Part::End(found) => end = Some(found),
                Part::Header(_) => {}
            }
        }
        decoder.finish().map_err(|error| error.to_string())?;
        let end = end.ok_or("the backup has no end marker")?;
        let verified = check.finish(end).map_err(|error| error.to_string())?;
        Ok(Self { verified, rows })
    }

    /// Restores to the empty disks of the log and the state. The id of the new timeline is made from `random`.
    pub fn restore(
        &self,
        disks: [&Disk; 2],
        config: &Config,
        lost: LostHistory,
        random: u128,
        wall_ms: u64,
    ) -> Result<RestoreSummary, node::Failure> {
        let (mesh, header) = (&self.verified.state.mesh, &self.verified.contents.header);
        check_matches_config(&self.verified, config)?;
        let history = NewHistory::choose(mesh, mesh.is_replicated(), lost, wall_ms)?;
        let request = history.request(Origin::default(), random, wall_ms);
        write_stores(disks.map(Disk::open), config, header, request, |restore| {
            let written = self.rows.iter().try_for_each(|rows| restore.write_rows(rows.clone()));
            written.map_err(engine_failure)
        })
    }
}
