//! The results of a lookup in the shard map.

use std::{fmt, sync::Arc};

use proto::v1::shard::Status;
use statemachine_rules::range::HashRange;

use super::Token;

/// The routing data of one shard.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Cell {
    /// Its namespace.
    pub namespace: Arc<str>,
    /// Its number.
    pub shard: u32,
    /// Its owner, if it has one.
    pub owner: Option<Arc<str>>,
    /// The peers that hold its replicas.
    pub replicas: Vec<Arc<str>>,
    /// Its status. A disabled shard is not served.
    pub status: Status,
    /// Its fencing token.
    pub token: Token,
    /// The revision of its creation. It distinguishes shards of a namespace that was deleted and recreated.
    pub created_revision: u64,
    /// The revision of its last change.
    pub changed_revision: u64,
}

/// A peer that serves reads of a shard besides its owner.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Reader {
    pub(super) id: Arc<str>,
    pub(super) endpoints: Arc<[String]>,
}

impl Reader {
    /// Returns its id.
    pub fn id(&self) -> &str {
        &self.id
    }

    /// Returns its registered endpoints.
    pub fn endpoints(&self) -> &[String] {
        &self.endpoints
    }
}

/// The shard of a key, with its owner and token.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Located {
    pub(super) cell: Arc<Cell>,
    pub(super) endpoints: Arc<[String]>,
    pub(super) range: Option<HashRange>,
    /// `None` if there are none, so that most lookups touch no further reference count.
    pub(super) readers: Option<Arc<[Reader]>>,
}

impl Located {
    pub(super) fn new(
        cell: Cell,
        endpoints: Arc<[String]>,
        range: Option<HashRange>,
        mut readers: Vec<Reader>,
    ) -> Self {
        readers.retain(|reader| !reader.endpoints.is_empty());
        Self {
            cell: Arc::new(cell),
            endpoints,
            range,
            readers: (!readers.is_empty()).then(|| readers.into()),
        }
    }

    /// Returns the shard's key hashes, if its namespace is elastic.
    pub fn range(&self) -> Option<HashRange> {
        self.range
    }

    /// Returns the peers that serve reads besides the owner. A reader without known endpoints is left out.
    pub fn readers(&self) -> &[Reader] {
        self.readers.as_deref().unwrap_or_default()
    }

    /// Returns the shard's number.
    pub fn shard(&self) -> u32 {
        self.cell.shard
    }

    /// Returns the peer that serves the shard, or `None` if it has no owner or is disabled.
    pub fn owner(&self) -> Option<&str> {
        match self.cell.status {
            Status::Disabled => None,
            Status::Unspecified | Status::Active | Status::Moving | Status::Paused => self.cell.owner.as_deref(),
        }
    }

    /// Returns the registered endpoints of [`Located::owner`].
    /// Empty if there is no owner, or if the map comes from a cache file of release 0.1.0.
    pub fn endpoints(&self) -> &[String] {
        self.owner().map_or(&[], |_| &self.endpoints)
    }

    /// Returns the token to send with every write.
    pub fn token(&self) -> Token {
        self.cell.token
    }

    /// Returns all routing data of the shard.
    pub fn cell(&self) -> &Arc<Cell> {
        &self.cell
    }
}

/// The reason why a lookup failed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Miss {
    /// The namespace does not exist, or the map has not received it yet.
    Namespace,
    /// The namespace's shard count is not known yet, or no range of an elastic namespace has the key yet.
    Count,
    /// The map has the namespace, but not yet or no longer this shard.
    Shard(u32),
}

impl fmt::Display for Miss {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Namespace => f.write_str("the map has no such namespace"),
            Self::Count => f.write_str("the map does not know yet how many shards the namespace has"),
            Self::Shard(shard) => write!(f, "the map has no shard {shard} of the namespace"),
        }
    }
}

impl std::error::Error for Miss {}
