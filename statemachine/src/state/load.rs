//! Loads the state from stored rows. The digest is recomputed from the bytes read and compared with the stored one, so
//! corruption is detected before any request is served.

use super::{RECENT_MAX, RevisionHashes, State};
use crate::{
    ClusterState, FEATURE_LEVEL, Hash, Record, RecordedUnit,
    codec::{self, Format},
    digest::row_hash,
    rows::{self, HeadRow, Table},
};

/// The reason why stored rows cannot be loaded.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum LoadError {
    /// A row does not decode.
    #[error("a row of table {table:?} does not decode (key {key}): {error}")]
    Row {
        /// The table.
        table: Table,
        /// The key, in hex.
        key: String,
        /// The decoding error.
        error: codec::Error,
    },
    /// The head row does not decode.
    #[error("the head row does not decode: {0}")]
    Head(codec::Error),
    /// This build does not support the state's feature level.
    #[error("the mesh is at feature level {level}, and this program supports up to {FEATURE_LEVEL}: run a newer one")]
    TooNew {
        /// The mesh's level.
        level: u32,
    },
    /// The rows do not match the stored digest.
    #[error("table Records does not match its digest: stored {stored}, computed {computed}")]
    Digest {
        /// The digest in the head row.
        stored: Hash,
        /// The digest of the rows.
        computed: Hash,
    },
    /// The newest history row does not match the head row.
    #[error("table History does not match the head row: {0}")]
    History(String),
    /// The cluster partition's rows do not match a replay of its audit entries.
    #[error("table Cluster does not match its audit chain")]
    Cluster,
}

impl LoadError {
    fn history(what: &str) -> Self {
        Self::History(what.to_owned())
    }

    /// Returns true if the rows come from another release and are not known to be damaged.
    #[must_use]
    pub fn is_from_another_release(&self) -> bool {
        match self {
            Self::TooNew { .. } => true,
            Self::Row { error, .. } | Self::Head(error) => matches!(error, codec::Error::Version { .. }),
            Self::Digest { .. } | Self::History(_) | Self::Cluster => false,
        }
    }
}

/// Builds a state from stored rows. Tables may come in any order, but the rows of each must be ordered by key. Only the
/// last [`RECENT_MAX`] history rows are needed.
#[derive(Debug, Default)]
pub struct Loader {
    state: State,
    replayed: ClusterState,
}

impl Loader {
    /// Creates a loader.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// Loads one row.
    ///
    /// # Errors
    /// The row does not decode.
    pub fn load_row(&mut self, table: Table, key: &[u8], value: &[u8]) -> Result<(), LoadError> {
        let row_error = |error| LoadError::Row {
            table,
            key: hex(key),
            error,
        };
        match table {
            Table::Records if key.first() == Some(&rows::IDEMPOTENCY) => {
                let hash = self.state.mesh.idempotency.load(key, value).map_err(row_error)?;
                self.state.mesh.load_hash(hash);
            }
            Table::Records => {
                let record: Record = codec::decode(Format::Record, value).map_err(row_error)?;
                // The mesh's own record comes first, so the level is checked before any record of a newer release is
                // decoded.
                if let Record::Mesh(mesh) = &record
                    && mesh.feature_level > FEATURE_LEVEL
                {
                    return Err(LoadError::TooNew {
                        level: mesh.feature_level,
                    });
                }
                self.state.mesh.load_record(record, row_hash(key, value));
            }
            Table::History => {
                let recorded = RecordedUnit::decode(value).map_err(row_error)?;
                let recent = &mut self.state.mesh.recent;
                if recent.len() == RECENT_MAX {
                    recent.pop_front();
                }
                let revision = recorded.unit.position.revision;
                recent.push_back(RevisionHashes {
                    revision,
                    chain: recorded.chain,
                    digest: recorded.digest,
                });
            }
            Table::Index => {}
            Table::Cluster => self.state.cluster.load(value, &mut self.replayed).map_err(row_error)?,
        }
        Ok(())
    }

    /// Completes the state with the head row. Without a head row, the state must be empty.
    ///
    /// # Errors
    /// The head row does not decode, or the rows do not match its digest.
    pub fn finish(mut self, head: Option<&[u8]>) -> Result<State, LoadError> {
        let head: HeadRow = match head {
            Some(bytes) => codec::decode(Format::Head, bytes).map_err(LoadError::Head)?,
            None => codec::decode(Format::Head, &State::default().head_row()).map_err(LoadError::Head)?,
        };
        let HeadRow {
            position,
            stamp,
            chain,
            digest,
            vector,
            cluster_chain,
            cluster_sequence,
        } = head;
        let mesh = &mut self.state.mesh;
        mesh.position = position;
        mesh.losses.loaded_at = position.revision;
        mesh.stamp = stamp;
        mesh.chain = chain;
        mesh.vector = vector
            .into_iter()
            .map(|(cluster, epoch, sequence)| (cluster, (epoch, sequence)))
            .collect();
        self.state.cluster.chain = cluster_chain;
        self.state.cluster.sequence = cluster_sequence;
        if !self.state.cluster.matches_replay(&self.replayed) {
            return Err(LoadError::Cluster);
        }
        let newest = self.state.mesh.recent.back();
        match newest.filter(|newest| newest.revision == position.revision) {
            Some(newest) if (newest.chain, newest.digest) == (chain, digest) => {}
            Some(_) => return Err(LoadError::history("chain or digest differs")),
            None if position.revision.0 == 0 => {}
            None => return Err(LoadError::history("the newest revision is missing")),
        }
        let computed = self.state.mesh.digest();
        if computed != digest {
            return Err(LoadError::Digest {
                stored: digest,
                computed,
            });
        }
        Ok(self.state)
    }
}

fn hex(bytes: &[u8]) -> String {
    bytes.iter().take(64).map(|byte| format!("{byte:02x}")).collect()
}
