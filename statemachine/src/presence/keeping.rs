//! Leases during the pause after a lost history. They let a peer continue its shards, but start none.

use super::{Condition, ReplicatedHealth, Table};
use crate::{PeerId, record::Health};

impl Table {
    /// Returns the keeping lease for the heartbeat that was just recorded, or 0. Verdicts wait for it as for a lease.
    #[must_use]
    pub fn keeping_lease_ms(&self, peer: &PeerId, stored: ReplicatedHealth) -> u64 {
        let is_granted = self.lease_of(peer).is_paused()
            && stored.health == Health::Alive
            && !self.has_suspected(peer, stored)
            && self
                .state_of(peer)
                .is_some_and(|state| state.joined == stored.joined && state.report.condition != Condition::Leaving);
        if is_granted {
            self.terms_of(peer, stored).lease_ms
        } else {
            0
        }
    }
}
