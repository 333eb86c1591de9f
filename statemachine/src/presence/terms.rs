//! The lengths of leases and silences.

use crate::{
    MeshState,
    clock::SLEW_MS_PER_S,
    record::{Peer, Settings, definition},
};

/// A process with its own lease gets `presence.drift` per this length of lease, in ms.
const DRIFT_PER_MS: u64 = 10_000;
/// A new leader waits [`RECONNECT_STEP_MS`] longer for each so many peers. That is twice the spread of their retries.
const RECONNECT_STEP_PEERS: u64 = 256;
const RECONNECT_STEP_MS: u64 = 128;
/// The heartbeat interval of a process that has inherited shards and is not alive yet, in ms.
pub const SUCCESSOR_INTERVAL_MS: u64 = 100;

/// The parameters of failure detection. All durations are in ms of mesh time.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Terms {
    /// Lease duration, measured from when the peer sent a heartbeat that got a response.
    pub lease_ms: u64,
    /// Duration of silence after which a peer is suspected.
    pub suspect_after_ms: u64,
    /// Maximum clock drift during a lease.
    pub drift_ms: u64,
    /// Number of consecutive timely heartbeats that make a suspect or dead peer alive again.
    pub steady_beats: u32,
    /// The mass-silence threshold, in percent of a service's alive and suspect peers.
    pub silent_percent_max: u64,
    /// The longest heartbeat interval.
    pub interval_max_ms: u64,
}

impl Terms {
    /// Reads the parameters from the mesh's settings.
    #[must_use]
    pub fn of(settings: &Settings) -> Self {
        Self {
            lease_ms: settings.presence_lease_ms,
            suspect_after_ms: settings.presence_suspect_after_ms,
            drift_ms: settings.presence_drift_ms,
            steady_beats: u32::try_from(settings.presence_steady_beats).unwrap_or(u32::MAX),
            silent_percent_max: settings.presence_silent_percent_max,
            interval_max_ms: u64::MAX,
        }
    }

    /// Reads a peer's parameters from the state. It scans all namespaces.
    #[must_use]
    pub fn of_peer(mesh: &MeshState, peer: &Peer) -> Self {
        Self::of(mesh.settings()).for_peer(mesh.lease_limit_ms(peer), peer.recovery().lease_ms)
    }

    /// Returns the parameters for a process that may have asked for a shorter lease.
    #[must_use]
    pub fn with_lease(self, asked_ms: Option<u64>) -> Self {
        self.for_peer(self.lease_ms, asked_ms)
    }

    /// Returns the parameters for a process whose service has a lease of `limit_ms`, and that may have asked for less.
    #[must_use]
    pub fn for_peer(self, limit_ms: u64, asked_ms: Option<u64>) -> Self {
        let lease_ms = asked_ms.map_or(limit_ms, |asked_ms| asked_ms.min(limit_ms));
        if lease_ms == limit_ms && lease_ms >= self.lease_ms {
            return Self { lease_ms, ..self };
        }
        Self {
            lease_ms,
            suspect_after_ms: self.suspect_after_ms.min(lease_ms),
            drift_ms: self.drift_ms.min((self.drift_ms * lease_ms).div_ceil(DRIFT_PER_MS)),
            interval_max_ms: self.heartbeat_interval_ms().min(lease_ms / 6),
            ..self
        }
    }

    /// Returns the mesh time, in ms, after which a lease of `lease_ms` has certainly expired. It allows for clock
    /// drift, and for mesh time running ahead by the slew.
    #[must_use]
    pub fn expiry_ms(&self, lease_ms: u64) -> u64 {
        let real_ms = lease_ms.saturating_add(self.drift_ms);
        real_ms.saturating_add(real_ms.saturating_mul(SLEW_MS_PER_S).div_ceil(1_000))
    }

    /// Returns the maximum of the setting `presence.lease`, and of a namespace's lease.
    #[must_use]
    pub fn lease_max_ms() -> u64 {
        definition("presence.lease").map_or(u64::MAX, |lease| lease.max)
    }

    /// Returns the longest [`Terms::expiry_ms`] that any settings allow.
    #[must_use]
    pub fn expiry_max_ms() -> u64 {
        let terms = Self {
            drift_ms: definition("presence.drift").map_or(u64::MAX, |drift| drift.max),
            ..Self::default()
        };
        terms.expiry_ms(Self::lease_max_ms())
    }

    /// Returns the time for which waits still allow for a longer lease after the setting is lowered: twice the maximum
    /// validity of a lease. Mesh time may run ahead of the peers' clocks, and old terms apply until the leader's next pass.
    #[must_use]
    pub fn lookback_ms(&self) -> u64 {
        Self::lease_max_ms().saturating_add(self.drift_ms).saturating_mul(2)
    }

    /// Returns the time after which a mass silence ends, if another peer of the service has responded throughout.
    pub(super) fn mass_silence_wait_ms(&self) -> u64 {
        2 * self.lease_ms
    }

    /// Returns the longest silence of one peer that a leader puts down to its own lack of CPU time.
    pub(super) fn excused_max_ms(&self) -> u64 {
        3 * self.lease_ms
    }

    /// Returns the extra time that a new leader gives so many peers to reach it, because they spread their retries.
    /// The suspicion still comes within one lease, so this leader declares no alive peer dead later.
    pub(super) fn reconnect_ms(&self, peers: usize) -> u64 {
        let wanted_ms = peers as u64 / RECONNECT_STEP_PEERS * RECONNECT_STEP_MS;
        wanted_ms.min(self.lease_ms.saturating_sub(self.suspect_after_ms))
    }

    /// Returns the heartbeat interval. Several intervals fit into a lease, and into the suspicion timeout.
    #[must_use]
    pub fn heartbeat_interval_ms(&self) -> u64 {
        (self.lease_ms / 4)
            .min(self.suspect_after_ms / 3)
            .min(self.interval_max_ms)
            .max(1)
    }

    /// Returns the shorter heartbeat interval for a peer that is not alive yet, so that it becomes alive quickly.
    #[must_use]
    pub fn fast_interval_ms(&self) -> u64 {
        (self.heartbeat_interval_ms() / 4).max(1)
    }
}

impl Default for Terms {
    fn default() -> Self {
        Self::of(&Settings::default())
    }
}
