//! A leader's knowledge of the time before it could grant leases.

use std::collections::BTreeMap;

use super::merge::TOLERANCE_MS;
use crate::{
    PeerId,
    presence::HeartbeatState,
    record::{Cause, Health, Observation},
};

/// The last time from which this leader could grant leases.
#[derive(Debug, Default)]
pub(super) struct Resumption {
    /// An earlier leader has seen what ended before this time.
    pub since_ms: u64,
    /// A lease that expired before this time had no leader to renew it.
    pub until_ms: u64,
    /// The peers that an earlier leader had already found silent, with its verdicts and their times.
    pub silent: BTreeMap<PeerId, (Health, u64)>,
    /// Its mesh time.
    pub at_ms: u64,
    /// Applies to each live peer until its second heartbeat, if the leases may have expired.
    pub unheard: Option<Observation>,
}

impl Resumption {
    /// Returns why a peer had no lease between two times.
    pub fn cause_of_lost_lease(&self, peer: &PeerId, since_ms: u64, until_ms: Option<u64>) -> Cause {
        let was_silent = match self.silent.get(peer) {
            // A lease that it got back before its death was lost for another reason.
            Some((Health::Dead, at_ms)) => until_ms.is_none_or(|until_ms| until_ms >= *at_ms),
            // A working leader suspects a peer before its lease expires.
            Some((_, at_ms)) => *at_ms <= since_ms + TOLERANCE_MS,
            None => false,
        };
        match since_ms < self.until_ms && !was_silent {
            true => Cause::ControlPlaneDown,
            false => Cause::LeaseExpired,
        }
    }

    /// Returns true if a peer has not reported since a long time without a leader, so that its obstacles may have ended.
    pub fn is_outdated(&self, heartbeat: Option<&HeartbeatState>) -> bool {
        self.unheard.is_some() && heartbeat.is_none_or(|state| state.last_ms < self.at_ms)
    }
}
