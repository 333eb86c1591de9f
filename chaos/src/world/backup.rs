//! Verifies and restores a backup, with the code of `meshkit-node restore`.

use std::error::Error;

use node::{
    Config,
    offline::{
        engine_failure,
        new_history::{LostHistory, NewHistory},
        restore::{check_matches_config, write_stores},
    },
};
use raft::{engine::memory::Disk, restore::RestoreSummary};
use statemachine::{
    Origin,
    backup::{BackupVerifier, Decoder, Part, Row, VerifiedBackup},
};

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
