//! Leases during the pause after a lost history. They let a peer continue its shards, but start none.

use super::{Condition, ReplicatedHealth, Table};
use crate::{PeerId, record::Health};

/// The feature level from which every leader waits for keeping leases.
pub const KEEPING_LEVEL: u32 = 5;
/// The longest keeping lease. A process that takes over a name has to outwait it, within the timeout of its join.
const KEEPING_MAX_MS: u64 = 10_000;

impl Table {
    /// Returns the keeping lease for the heartbeat that was just recorded, or 0. Verdicts wait for it as for a lease.
    #[must_use]
    pub fn keeping_lease_ms(&self, peer: &PeerId, stored: ReplicatedHealth) -> u64 {
        let is_granted = self.is_paused()
            && stored.health == Health::Alive
            && !self.has_suspected(peer, stored)
            && self
                .state_of(peer)
                .is_some_and(|state| state.joined == stored.joined && state.report.condition != Condition::Leaving);
        match is_granted {
            true => self.terms.with_lease(stored.lease_ms).lease_ms.min(KEEPING_MAX_MS),
            false => 0,
        }
    }

    /// Returns true during a pause, if every keeping lease granted up to `since_ms` has expired.
    pub(super) fn keeping_leases_expired(&self, since_ms: u64, now_ms: u64) -> bool {
        self.is_paused() && now_ms >= since_ms + self.terms.expiry_ms(KEEPING_MAX_MS)
    }
}
