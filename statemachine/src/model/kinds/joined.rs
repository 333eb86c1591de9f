//! The part of a peer's record that only joined peers have.

use serde::{Deserialize, Serialize};

use super::ShardId;
use crate::{Hash, Revision, ServiceId, Stamp};

/// The process that holds a joined peer's name. A takeover replaces it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct JoinedProcess {
    /// The service that it joined.
    pub service: ServiceId,
    /// SHA-256 of its secret; none after it has left.
    pub secret_hash: Option<Hash>,
    /// The subject of the credential that it joined with.
    pub subject: String,
    /// The issue time of that credential, in seconds since 1970.
    pub credential_issued_s: Option<u64>,
    /// The revision of its join. It tells apart the processes that have held the name.
    pub revision: Revision,
    /// The time of its join.
    pub at: Stamp,
    /// Set while owned shards after this one still have the previous process's fencing tokens.
    pub fenced_through: Option<ShardId>,
}

impl JoinedProcess {
    /// Returns true if the process has reported that it stopped for good.
    #[must_use]
    pub fn has_left(&self) -> bool {
        self.secret_hash.is_none()
    }

    /// Returns true if the peer may become alive, and so get a lease.
    #[must_use]
    pub fn may_serve(&self) -> bool {
        !self.has_left() && self.fenced_through.is_none()
    }
}
