//! The backup file format, and its checks for completeness and consistency.
//!
//! ```text
//! magic                                    16 bytes
//! part, part, …                            [length u32, big-endian][part][8 bytes of checksum]
//! ```
//!
//! The first part is a [`Header`], the last is an [`End`], and rows come in between. Each part is a codec frame. Its
//! checksum is a prefix of the SHA-256 of the file up to that point, so a reader can name the first damaged part. The
//! last part holds the full hash.
//!
//! A backup omits the cluster partition (members, alarms, the cluster's own audit trail). Its only secret is
//! that of the forwarding keys. The change index is rebuilt from the history ([`index_rows`]). Idempotency keys are included, so retries
//! are still deduplicated after a restore.

mod check;
mod decode;
mod encode;

use serde::{Deserialize, Serialize};

pub use self::{
    check::{BackupVerifier, Contents, VerifiedBackup, VerifyError},
    decode::{Damage, Decoder},
    encode::Encoder,
};
use crate::{
    Change, ClusterId, Epoch, Hash, MeshId, Position, RecordedUnit, Revision, Stamp, State, codec,
    rows::{Table, index_key},
};

/// The first bytes of every backup.
pub const MAGIC: &[u8; 16] = b"meshkit backup\n\0";
/// Maximum size of a part. A chunk of rows ends with the row that fills it, and a row holds at most one revision.
pub const PART_BYTES_MAX: usize = 8 * 1024 * 1024;
/// A part is full once its rows reach this many bytes.
pub const PART_FULL_BYTES: usize = 512 * 1024;

const LENGTH_BYTES: usize = 4;
const CHECKSUM_BYTES: usize = 8;

/// Describes a backup. Loading uses only the head row. The other fields repeat its contents for inspection.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Header {
    /// The mesh.
    pub mesh: MeshId,
    /// The cluster that the backup was read from.
    pub cluster: ClusterId,
    /// The last revision in the backup, with its timeline.
    pub position: Position,
    /// The mesh's fencing epoch.
    pub epoch: Epoch,
    /// The feature level needed to read the backup.
    pub feature_level: u32,
    /// The oldest revision whose history is included.
    pub floor: Revision,
    /// The timestamps of the last command.
    pub stamp: Stamp,
    /// The audit chain's hash.
    pub chain: Hash,
    /// The digest of the mesh state.
    pub digest: Hash,
    /// Wall clock of the node that wrote the backup, in ms since 1970.
    pub created_wall_ms: u64,
    /// [`State::head_row`], without the cluster partition.
    #[serde(with = "serde_bytes")]
    pub head: Vec<u8>,
}

impl Header {
    /// Builds the header for a backup of `state`. Returns `None` if the mesh is not initialized.
    #[must_use]
    pub fn of(state: &State, cluster: ClusterId, created_wall_ms: u64) -> Option<Self> {
        let record = state.mesh.mesh()?;
        let mesh_only = State {
            mesh: state.mesh.clone(),
            cluster: crate::ClusterState::default(),
        };
        Some(Self {
            mesh: record.id.clone(),
            cluster,
            position: state.mesh.position(),
            epoch: record.epoch(),
            feature_level: record.feature_level,
            floor: record.floor,
            stamp: state.mesh.stamp(),
            chain: state.mesh.chain(),
            digest: state.mesh.digest(),
            created_wall_ms,
            head: mesh_only.head_row(),
        })
    }
}

/// A row of the state.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Row {
    table: u8,
    /// Its key.
    #[serde(with = "serde_bytes")]
    pub key: Vec<u8>,
    /// Its value.
    #[serde(with = "serde_bytes")]
    pub value: Vec<u8>,
}

impl Row {
    /// Creates a row. Returns `None` if backups do not include the table.
    #[must_use]
    pub fn new(table: Table, key: Vec<u8>, value: Vec<u8>) -> Option<Self> {
        Some(Self {
            table: table_number(table)?,
            key,
            value,
        })
    }

    /// Returns the row's table, or `None` if this build does not know it.
    #[must_use]
    pub fn table(&self) -> Option<Table> {
        TABLES
            .into_iter()
            .find(|table| table_number(*table) == Some(self.table))
    }

    /// Returns the approximate encoded size, in bytes.
    #[must_use]
    pub fn bytes(&self) -> usize {
        self.key.len() + self.value.len() + 8
    }
}

/// The tables in a backup, in file order.
pub const TABLES: [Table; 2] = [Table::Records, Table::History];

/// Number of a table in a backup. Never reused.
fn table_number(table: Table) -> Option<u8> {
    match table {
        Table::Records => Some(1),
        Table::History => Some(2),
        Table::Index | Table::Cluster => None,
    }
}

/// Returns the keys in the change index ([`Table::Index`]) for a history row. Their values are empty.
///
/// # Errors
/// The row does not decode.
pub fn index_rows(history: &[u8]) -> Result<Vec<Vec<u8>>, codec::Error> {
    let recorded = RecordedUnit::decode(history)?;
    let revision = recorded.unit.position.revision;
    let changed = recorded.unit.changes().iter().filter_map(Change::key);
    Ok(changed.map(|(kind, id)| index_key(kind, &id, revision)).collect())
}

/// The trailer of a backup. A backup without it is incomplete.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct End {
    /// Total number of rows.
    pub rows: u64,
    /// Number of bytes before this part.
    pub bytes: u64,
    /// The SHA-256 of these bytes.
    pub sha256: Hash,
}

/// A part of a backup.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Part {
    /// The first part.
    Header(Box<Header>),
    /// Rows, ordered by table and key.
    Rows(Vec<Row>),
    /// The last part.
    End(End),
}
