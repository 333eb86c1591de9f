//! What a leader knows of the time before it could grant leases.

use std::collections::BTreeMap;

use crate::{PeerId, presence::HeartbeatState, record::Observation};

/// The last time from which this leader could grant leases.
#[derive(Debug, Default)]
pub(super) struct Resumption {
    /// An earlier leader has seen what ended before this time.
    pub since_ms: u64,
    /// A lease that expired before this time had no leader to renew it.
    pub until_ms: u64,
    /// The peers that an earlier leader had already found silent, with the times of that; 0 for a dead one.
    pub silent: BTreeMap<PeerId, u64>,
    /// Its mesh time.
    pub at_ms: u64,
    /// Applies to each live peer until its second heartbeat, if the leases may have expired.
    pub unheard: Option<Observation>,
}

impl Resumption {
    /// Returns true if a peer has not reported since a long time without a leader, so that its obstacles may have ended.
    pub fn is_outdated(&self, heartbeat: Option<&HeartbeatState>) -> bool {
        self.unheard.is_some() && heartbeat.is_none_or(|state| state.last_ms < self.at_ms)
    }
}
