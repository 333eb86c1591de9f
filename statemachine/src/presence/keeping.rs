//! Leases during the pause after a lost history. They let a peer continue its shards, but start none.

use super::{Condition, ReplicatedHealth, Table};
use crate::{PeerId, record::Health};

/// The feature level from which every leader waits for keeping leases.
pub const KEEPING_LEVEL: u32 = 5;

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
            true => self.terms.with_lease(stored.lease_ms).lease_ms,
            false => 0,
        }
    }

    /// Returns true during a pause, if every keeping lease that a peer got before its suspicion has expired.
    pub(super) fn keeping_leases_expired(&self, stored: ReplicatedHealth, now_ms: u64) -> bool {
        self.is_paused() && now_ms >= stored.since_ms + self.own_expiry_ms(stored)
    }
}
