//! Verifies that a backup's rows match its digest, its audit chain and its header.

use std::collections::BTreeMap;

use super::{End, Header, Part, Row, TABLES};
use crate::{
    FEATURE_LEVEL, Hash, LoadError, Loader, Position, Record, RecordedUnit, Revision, State, audit,
    codec::{self, Format},
    record::Kind,
    rows::{self, Table},
};

/// An inconsistency in a backup whose bytes are intact.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum VerifyError {
    /// A newer release wrote the backup.
    #[error("it has feature level {level}, and this program supports up to {FEATURE_LEVEL}: use a newer one")]
    TooNew {
        /// The backup's feature level.
        level: u32,
    },
    /// Rows are out of order.
    #[error("the rows are out of order: a row of table {0:?} comes too late, or twice")]
    Order(Table),
    /// A row belongs to a table that this build does not know.
    #[error("it holds rows of a table that this program does not know")]
    Table,
    /// A row does not decode, or the rows are inconsistent.
    #[error(transparent)]
    Load(#[from] LoadError),
    /// The audit chain is broken.
    #[error("audit, revision {revision}: {why}")]
    Chain {
        /// The revision at which it breaks.
        revision: Revision,
        /// The reason.
        why: String,
    },
    /// The backup has no header.
    #[error("the header is missing")]
    MissingHeader,
    /// The header does not match the rows.
    #[error("the header's {0} does not match the rows")]
    Header(&'static str),
}

impl VerifyError {
    /// Returns true if the backup comes from another release and is not known to be damaged.
    #[must_use]
    pub fn is_from_another_release(&self) -> bool {
        match self {
            Self::TooNew { .. } => true,
            Self::Load(error) => error.is_from_another_release(),
            Self::Order(_) | Self::Table | Self::Chain { .. } | Self::MissingHeader | Self::Header(_) => false,
        }
    }
}

/// Summary of a verified backup.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Contents {
    /// The header.
    pub header: Header,
    /// The trailer.
    pub end: End,
    /// The oldest revision in the backup.
    pub first_revision: Revision,
    /// Number of revisions. Each is a record of the audit trail.
    pub revisions: u64,
    /// True if the oldest revision is the mesh's first, or follows a signed checkpoint in the backup.
    pub anchored: bool,
    /// Number of signed checkpoints that match the chain. Signatures are not checked here.
    pub checkpoints: u64,
    /// Number of peers.
    pub peers: u64,
    /// Number of operations.
    pub operations: u64,
    /// Number of clusters.
    pub clusters: u64,
    /// Number of idempotency keys.
    pub idempotency_keys: u64,
}

/// A verified backup.
#[derive(Debug)]
pub struct VerifiedBackup {
    /// Its summary.
    pub contents: Contents,
    /// The state loaded from it.
    pub state: State,
}

/// Verifies the parts of a backup in file order.
#[derive(Debug, Default)]
pub struct BackupVerifier {
    loader: Loader,
    header: Option<Header>,
    last: Option<(usize, Vec<u8>)>,
    first_revision: Option<Revision>,
    head: Option<(Position, Hash)>,
    revisions: u64,
    anchored: bool,
    /// Checkpoints by revision, to compare with the chain as history rows arrive.
    checkpoints: BTreeMap<Revision, Hash>,
    matched: u64,
}

impl BackupVerifier {
    /// Creates a verifier.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// Verifies the next part.
    ///
    /// # Errors
    /// The part is inconsistent with earlier parts.
    pub fn verify_part(&mut self, part: &Part) -> Result<(), VerifyError> {
        match part {
            Part::Header(header) => {
                if header.feature_level > FEATURE_LEVEL {
                    return Err(VerifyError::TooNew {
                        level: header.feature_level,
                    });
                }
                self.header = Some(Header::clone(header));
                Ok(())
            }
            Part::Rows(rows) => rows.iter().try_for_each(|row| self.verify_row(row)),
            Part::End(_) => Ok(()),
        }
    }

    /// Completes the verification, given the trailer that the decoder read.
    ///
    /// # Errors
    /// The rows are inconsistent, or do not match the header.
    pub fn finish(self, end: End) -> Result<VerifiedBackup, VerifyError> {
        let header = self.header.ok_or(VerifyError::MissingHeader)?;
        let state = self.loader.finish(Some(&header.head))?;
        let mesh = &state.mesh;
        let recomputed = Header::of(&state, header.cluster.clone(), header.created_wall_ms);
        let recomputed = recomputed.ok_or(VerifyError::Header("mesh"))?;
        for (field, same) in [
            ("mesh", recomputed.mesh == header.mesh),
            ("position", recomputed.position == header.position),
            ("epoch", recomputed.epoch == header.epoch),
            ("feature level", recomputed.feature_level == header.feature_level),
            ("floor", recomputed.floor == header.floor),
            ("times", recomputed.stamp == header.stamp),
            ("chain", recomputed.chain == header.chain),
            ("digest", recomputed.digest == header.digest),
        ] {
            if !same {
                return Err(VerifyError::Header(field));
            }
        }
        let first_revision = self.first_revision.ok_or(VerifyError::Header("history"))?;
        if first_revision != header.floor {
            let why = format!("history should begin at revision {}", header.floor);
            return Err(VerifyError::Chain {
                revision: first_revision,
                why,
            });
        }
        let contents = Contents {
            first_revision,
            revisions: self.revisions,
            anchored: self.anchored,
            checkpoints: self.matched,
            peers: mesh.peer_count(),
            operations: mesh.operation_count(),
            clusters: mesh.cluster_count(),
            idempotency_keys: mesh.idempotency_key_count() as u64,
            header,
            end,
        };
        Ok(VerifiedBackup { contents, state })
    }

    fn verify_row(&mut self, row: &Row) -> Result<(), VerifyError> {
        let table = row.table().ok_or(VerifyError::Table)?;
        let table_index = TABLES
            .iter()
            .position(|known| *known == table)
            .ok_or(VerifyError::Table)?;
        let sort_key = (table_index, row.key.clone());
        if self.last.as_ref().is_some_and(|last| *last >= sort_key) {
            return Err(VerifyError::Order(table));
        }
        self.last = Some(sort_key);
        match table {
            Table::Records => self.collect_checkpoint(row),
            Table::History => self.verify_unit(row)?,
            Table::Index | Table::Cluster => return Err(VerifyError::Table),
        }
        Ok(self.loader.load_row(table, &row.key, &row.value)?)
    }

    fn collect_checkpoint(&mut self, row: &Row) {
        if row.key.first() != Some(&(Kind::Checkpoint as u8)) {
            return;
        }
        // The loader reports rows that do not decode.
        if let Ok(Record::Checkpoint(checkpoint)) = codec::decode(Format::Record, &row.value) {
            self.checkpoints.insert(checkpoint.revision, checkpoint.hash);
        }
    }

    fn verify_unit(&mut self, row: &Row) -> Result<(), VerifyError> {
        let recorded = RecordedUnit::decode(&row.value).map_err(|error| {
            let key = row.key.iter().map(|byte| format!("{byte:02x}")).collect();
            let table = Table::History;
            LoadError::Row { table, key, error }
        })?;
        let position = recorded.unit.position;
        let revision = position.revision;
        let broken = |why: String| Err(VerifyError::Chain { revision, why });
        if row.key != rows::history_key(revision) {
            return broken("it is stored under another revision".to_owned());
        }
        let before = match self.head {
            Some((before, chain)) => {
                if revision != before.revision.next() || recorded.unit.parent != before {
                    return broken(format!("it does not follow {before}"));
                }
                Some(chain)
            }
            None => {
                self.first_revision = Some(revision);
                let before = match revision {
                    Revision(1) => Some(Hash::default()),
                    later => self.checkpoints.get(&Revision(later.0.saturating_sub(1))).copied(),
                };
                self.anchored = before.is_some();
                before
            }
        };
        if before.is_some_and(|before| audit::extend(before, &recorded.bytes) != recorded.chain) {
            return broken("its bytes do not hash to the chain's value".to_owned());
        }
        if let Some(signed) = self.checkpoints.get(&revision) {
            if *signed != recorded.chain {
                return broken("the checkpoint of this revision signs another hash".to_owned());
            }
            self.matched += 1;
        }
        self.revisions += 1;
        self.head = Some((position, recorded.chain));
        Ok(())
    }
}
