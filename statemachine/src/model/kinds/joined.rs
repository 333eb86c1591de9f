//! The part of a peer's record that only joined peers have.

use std::sync::Arc;

use serde::{Deserialize, Serialize};
use statemachine_rules::backoff::Backoff;

use super::{PeerRules, ShardId};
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
    /// Since feature level 4.
    #[serde(skip)]
    pub recovery: Recovery,
    /// True if it can serve the shards of elastic namespaces. Since feature level 4.
    #[serde(skip)]
    pub accepts_ranges: bool,
    /// None if it has reported no request rules. Since feature level 6.
    #[serde(skip)]
    pub requests: Option<Arc<PeerRules>>,
}

/// The facts that decide how soon a process's shards move after it fails, and how soon its name gets shards again.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Recovery {
    /// The lease that it asked for, in ms.
    pub lease_ms: Option<u64>,
    /// True if another process has proven that it exited without leaving.
    pub has_crashed: bool,
    /// The mesh time until which its shards wait for a successor after a crash.
    pub keep_until_ms: Option<u64>,
    /// The number of its direct predecessors in a row that died soon after they could get shards.
    pub early_deaths: u32,
}

/// The delay before a name is filled after two early deaths, and after more. A repaired program must wait as long.
const FILL_DELAY: Backoff = Backoff::from_secs(15, 30);
/// A death is early if it comes within this time after the join, in ms. It covers the default ramp and lease.
const PROBATION_MS: u64 = 120_000;
/// Two early deaths extend the probation, and each further one doubles the extension. Apply depends on both values.
const PROBATION_EXTENSION: Backoff = Backoff::from_secs(15, 300);

impl JoinedProcess {
    /// Returns true if the process has reported that it stopped for good.
    #[must_use]
    pub fn has_left(&self) -> bool {
        self.secret_hash.is_none()
    }

    /// Returns the mesh time before which the process is not filled, if its predecessors kept dying.
    #[must_use]
    pub fn fill_after_ms(&self) -> Option<u64> {
        let doublings = self.recovery.early_deaths.checked_sub(2)?;
        Some(self.at.mesh_time_ms + FILL_DELAY.delay_ms(doublings))
    }

    /// Returns true if a death at this mesh time is an early one.
    #[must_use]
    pub fn is_on_probation(&self, at_ms: u64) -> bool {
        let doublings = self.recovery.early_deaths.checked_sub(2);
        let extension_ms = doublings.map_or(0, |doublings| PROBATION_EXTENSION.delay_ms(doublings));
        at_ms < self.at.mesh_time_ms + PROBATION_MS + extension_ms
    }

    /// Returns true if the peer may become alive, and so get a lease.
    #[must_use]
    pub fn may_serve(&self) -> bool {
        !self.has_left() && self.fenced_through.is_none()
    }
}
