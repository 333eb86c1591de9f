//! Failure detection: the leader derives peer health from heartbeats.
//!
//! This is soft state of one leader, without IO. The caller supplies the time and the heartbeats, and proposes the
//! resulting transitions. Only health transitions are replicated ([`crate::ObservePeers`]), each with its mesh time. A
//! new leader continues from them, so elections never postpone a verdict.
//!
//! A peer may serve while it holds a lease. A heartbeat renews the lease only after leadership is confirmed, and only
//! if the peer is alive with no suspicion pending. The peer measures the lease from when it sent the heartbeat. A peer
//! that is suspected at mesh time `t` has therefore stopped by `t` + lease + drift, under any leader. It is then
//! declared dead.
//!
//! If too many peers are silent at once, the network is the likelier cause, so none is declared dead. This lasts until
//! the silent peers have had time to reconnect, because they do not all return at once. Draining and leaving peers are
//! exempt: their silence is expected, and their shards must move anyway.
//!
//! After the history is forked at an earlier revision, leases may exist that it does not record. No lease is granted
//! and no peer is declared dead until the longest possible lease has expired.

mod census;
mod replaced;

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

pub use census::{Census, MASS_SILENCE, MassSilence, ReplicatedHealth};

pub use statemachine_rules::HOTTEST_MAX;

use crate::{
    ClusterId, PeerId, Revision,
    clock::SLEW_MS_PER_S,
    record::{Health, Settings, ShardId},
};

/// Maximum number of telemetry values in a report.
pub const TELEMETRY_MAX: usize = 32;
/// Maximum length of a telemetry name, in bytes.
pub const TELEMETRY_NAME_BYTES_MAX: usize = 64;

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
    /// The mass-silence threshold, in percent of the alive and suspect peers. Above it, only draining and leaving peers
    /// are declared dead.
    pub silent_percent_max: u64,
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
        }
    }

    /// Returns the mesh time, in ms, after which a lease of `lease_ms` has certainly expired. It allows for clock
    /// drift, and for mesh time running ahead by the slew.
    #[must_use]
    pub fn over_ms(&self, lease_ms: u64) -> u64 {
        let real_ms = lease_ms.saturating_add(self.drift_ms);
        real_ms.saturating_add(real_ms.saturating_mul(SLEW_MS_PER_S).div_ceil(1_000))
    }

    /// Returns the heartbeat interval. Several intervals fit into a lease, and into the suspicion timeout.
    #[must_use]
    pub fn beat_every_ms(&self) -> u64 {
        (self.lease_ms / 4).min(self.suspect_after_ms / 3).max(1)
    }

    /// Returns the shorter heartbeat interval for a peer that is not alive yet, so that it becomes alive quickly.
    #[must_use]
    pub fn beat_soonest_ms(&self) -> u64 {
        (self.beat_every_ms() / 4).max(1)
    }
}

impl Default for Terms {
    fn default() -> Self {
        Self::of(&Settings::default())
    }
}

/// A peer's self-reported condition.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Condition {
    /// It is serving.
    #[default]
    Ready,
    /// It requests no additional shards.
    Busy,
    /// It is about to stop, so its lease is not renewed.
    Leaving,
    /// It is about to stop, and asks for its shards to be moved first. It keeps its lease meanwhile.
    HandingOver,
}

impl Condition {
    /// Returns true if the peer is about to stop.
    #[must_use]
    pub const fn is_stopping(self) -> bool {
        match self {
            Self::Leaving | Self::HandingOver => true,
            Self::Ready | Self::Busy => false,
        }
    }
}

/// One shard's part of its owner's load.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HotShard {
    /// The shard.
    pub id: ShardId,
    /// Its load, in the unit of [`Report::load`].
    pub load: u64,
}

/// The data that a peer reports with a heartbeat.
#[derive(Debug, Default, Clone, PartialEq, Eq)]
pub struct Report {
    /// Its condition.
    pub condition: Condition,
    /// Its capacity, in a unit of its choice.
    pub capacity: u64,
    /// Its load, in the same unit.
    pub load: u64,
    /// Its heaviest shards; at most [`HOTTEST_MAX`].
    pub hottest: Vec<HotShard>,
    /// At most [`TELEMETRY_MAX`] values.
    pub telemetry: BTreeMap<String, u64>,
    /// The revision of the peer's view of its shards.
    pub seen_revision: Revision,
    /// The clusters that it can connect to.
    pub reachable_clusters: Vec<ClusterId>,
    /// The clusters that it cannot connect to.
    pub unreachable_clusters: Vec<ClusterId>,
}

/// The result of evaluating all peers.
#[derive(Debug, Default, Clone, PartialEq, Eq)]
pub struct Findings {
    /// Health transitions to replicate: the peer, its previous health and its new health.
    pub seen: Vec<(PeerId, Health, Health)>,
    /// Set if too many peers are silent at once. Only draining and leaving peers are then declared dead.
    pub mass_silence: Option<MassSilence>,
}

/// Bounds on leases that may still be valid.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct OutstandingLeases {
    /// The longest lease that any leader may have granted. Lowering the setting does not shorten granted leases.
    pub longest_ms: u64,
    /// Mesh time of the last fork. The discarded history may have granted leases too.
    pub forked_ms: Option<u64>,
}

/// One leader's table of heartbeats.
#[derive(Debug)]
pub struct Table {
    terms: Terms,
    out: OutstandingLeases,
    /// Mesh time at which this leader took over. It suspects no peer before a full timeout has passed since then.
    since_ms: u64,
    heard: Reports,
    /// Peers whose suspicion was proposed, with an unknown result. The suspicion would date from the proposal, so these
    /// peers get no further lease.
    pending_suspects: BTreeSet<PeerId>,
}

/// A peer's heartbeat state.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HeartbeatState {
    /// Mesh time of the latest heartbeat.
    pub last_ms: u64,
    /// The latest report.
    pub report: Report,
    /// Mesh time of its first heartbeat to this leader, or of its first after it was about to stop.
    pub ready_since_ms: u64,
    /// True if `ready_since_ms` is a return after it was about to stop.
    pub returned: bool,
    /// Number of consecutive timely heartbeats. Heartbeats that arrive faster than the shortest interval count as one.
    steady: u32,
    /// Mesh time of the last counted heartbeat.
    counted_ms: u64,
    /// The sender's [`ReplicatedHealth::joined`].
    joined: Option<Revision>,
}

impl HeartbeatState {
    /// Returns a peer's first heartbeat.
    #[must_use]
    pub fn new(last_ms: u64, report: Report) -> Self {
        Self {
            last_ms,
            report,
            ready_since_ms: last_ms,
            returned: false,
            steady: 1,
            counted_ms: last_ms,
            joined: None,
        }
    }
}

/// The latest heartbeat of each peer that this leader has heard.
pub type Reports = BTreeMap<PeerId, Arc<HeartbeatState>>;

impl Table {
    /// Creates the table of a leader that takes over now.
    #[must_use]
    pub fn new(terms: Terms, now_ms: u64) -> Self {
        Self {
            terms,
            out: OutstandingLeases {
                longest_ms: terms.lease_ms,
                forked_ms: None,
            },
            since_ms: now_ms,
            heard: BTreeMap::new(),
            pending_suspects: BTreeSet::new(),
        }
    }

    /// Replaces the parameters, given the bounds on leases granted earlier.
    pub fn set_terms(&mut self, terms: Terms, out: OutstandingLeases) {
        self.terms = terms;
        self.out = OutstandingLeases {
            longest_ms: out.longest_ms.max(terms.lease_ms),
            ..out
        };
    }

    /// Returns the parameters of failure detection.
    #[must_use]
    pub fn terms(&self) -> Terms {
        self.terms
    }

    /// Records a heartbeat that arrived at `received_ms`. The caller must have confirmed leadership since then, and
    /// `known` must come from the state that the confirmation covers.
    ///
    /// Returns the lease duration, measured from when the peer sent the heartbeat. It is 0 if the peer is not alive or
    /// is leaving, and while leases from a discarded history may still be valid.
    pub fn beat(&mut self, peer: &PeerId, known: ReplicatedHealth, received_ms: u64, report: Report) -> u64 {
        let leaving = report.condition == Condition::Leaving;
        let before = self.heard.get(peer);
        // A late heartbeat of a process whose name was taken over must not count for its successor.
        if known.joined.is_some() && before.is_some_and(|heard| heard.joined > known.joined) {
            return 0;
        }
        let before = before.filter(|heard| heard.joined == known.joined);
        let last_ms = before.map_or(received_ms, |heard| heard.last_ms);
        let in_time = received_ms.saturating_sub(last_ms) < self.terms.suspect_after_ms;
        let (steady, counted_ms) = match before {
            Some(heard) if in_time => {
                let since_ms = received_ms.saturating_sub(heard.counted_ms);
                if since_ms >= self.terms.beat_soonest_ms() / 2 {
                    (heard.steady.saturating_add(1), received_ms)
                } else {
                    (heard.steady, heard.counted_ms)
                }
            }
            Some(_) | None => (1, received_ms),
        };
        // Heartbeats wait for the leadership check concurrently, so an older one may arrive here last.
        let newer = before.filter(|heard| heard.last_ms > received_ms);
        let report = newer.map_or(report, |heard| heard.report.clone());
        let (ready_since_ms, returned) = match before {
            Some(heard) if heard.report.condition.is_stopping() && !report.condition.is_stopping() => {
                (received_ms, true)
            }
            Some(heard) => (heard.ready_since_ms, heard.returned),
            None => (received_ms, false),
        };
        let heard = HeartbeatState {
            last_ms: last_ms.max(received_ms),
            report,
            ready_since_ms,
            returned,
            steady,
            counted_ms,
            joined: known.joined,
        };
        self.heard.insert(peer.clone(), Arc::new(heard));
        let over = self
            .out
            .forked_ms
            .is_none_or(|forked_ms| self.leases_expired(forked_ms, received_ms));
        match known.health {
            Health::Alive if over && !leaving && !self.pending_suspects.contains(peer) => self.terms.lease_ms,
            Health::Alive | Health::Unknown | Health::Suspect | Health::Dead => 0,
        }
    }

    /// Returns a peer's heartbeat state, if this leader has received one.
    #[must_use]
    pub fn heard(&self, peer: &PeerId) -> Option<&HeartbeatState> {
        self.heard.get(peer).map(|heard| &**heard)
    }

    /// Returns the latest heartbeat of every peer.
    #[must_use]
    pub fn reports(&self) -> &Reports {
        &self.heard
    }

    /// Forgets peers that are no longer registered.
    pub fn retain(&mut self, is_there: impl Fn(&PeerId) -> bool) {
        self.heard.retain(|peer, _| is_there(peer));
        self.pending_suspects.retain(|peer| is_there(peer));
    }

    /// Computes the health transitions that are due, given the replicated state of all registered peers. A peer that is
    /// to be suspected gets no further lease until [`Table::settled`] or the state resolves the proposal.
    #[must_use]
    pub fn evaluate<'a>(
        &mut self,
        now_ms: u64,
        known: impl Iterator<Item = (&'a PeerId, ReplicatedHealth)>,
    ) -> Findings {
        let mut findings = Findings::default();
        let (mut silent, mut back_again, mut there) = (0_u64, 0_u64, 0_u64);
        let mut over = Vec::new();
        for (peer, known) in known {
            if known.joined.is_some() && self.heard.get(peer).is_some_and(|heard| heard.joined < known.joined) {
                self.heard.remove(peer);
            }
            let quiet = self.is_silent(peer, known, now_ms);
            let back = !quiet && known.may_serve && self.is_steady(peer);
            let going = known.going || self.is_leaving(peer);
            if known.health != Health::Alive {
                self.pending_suspects.remove(peer);
            }
            match known.health {
                Health::Alive | Health::Suspect if !going => {
                    there += 1;
                    silent += u64::from(quiet);
                    back_again += u64::from(!quiet && self.was_silent(known, now_ms));
                }
                Health::Alive | Health::Suspect | Health::Unknown | Health::Dead => {}
            }
            match known.health {
                Health::Alive => {
                    if quiet || self.pending_suspects.contains(peer) {
                        self.pending_suspects.insert(peer.clone());
                        findings.seen.push((peer.clone(), Health::Alive, Health::Suspect));
                    }
                }
                Health::Suspect => {
                    if back {
                        findings.seen.push((peer.clone(), Health::Suspect, Health::Alive));
                    } else if self.lease_expired(peer, known, now_ms) {
                        over.push((going, (peer.clone(), Health::Suspect, Health::Dead)));
                    }
                }
                // It has never held a lease, so there is none to wait for.
                Health::Unknown if quiet && known.joined.is_some() => {
                    findings.seen.push((peer.clone(), Health::Unknown, Health::Dead));
                }
                Health::Unknown | Health::Dead => {
                    if back {
                        findings.seen.push((peer.clone(), known.health, Health::Alive));
                    }
                }
            }
        }
        let found = |silent| MassSilence::found(silent, there, self.terms.silent_percent_max);
        let spares = over.iter().any(|(going, _)| !going);
        // Peers that have just returned still count as silent while another peer would otherwise be declared dead.
        findings.mass_silence = found(silent).or_else(|| found(silent + back_again).filter(|_| spares));
        let held_back = findings.mass_silence.is_some();
        let dead = over.into_iter().filter(|(going, _)| *going || !held_back);
        findings.seen.extend(dead.map(|(_, seen)| seen));
        findings
    }

    /// Returns true if a suspect peer is still silent and its last lease has expired. Mass silence does not change that.
    #[must_use]
    pub fn lease_expired(&self, peer: &PeerId, known: ReplicatedHealth, now_ms: u64) -> bool {
        let since_ms = known.since_ms.max(self.out.forked_ms.unwrap_or_default());
        known.health == Health::Suspect && self.is_silent(peer, known, now_ms) && self.leases_expired(since_ms, now_ms)
    }

    /// Marks the proposals about these peers as resolved, so that the replicated state decides their health again.
    pub fn settled<'a>(&mut self, peers: impl Iterator<Item = &'a PeerId>) {
        for peer in peers {
            self.pending_suspects.remove(peer);
        }
    }

    /// Returns true if every lease granted up to `since_ms` has expired.
    fn leases_expired(&self, since_ms: u64, now_ms: u64) -> bool {
        now_ms.saturating_sub(since_ms) >= self.terms.over_ms(self.out.longest_ms)
    }

    /// Returns true if a responding peer was silent so recently that others may still be reconnecting.
    fn was_silent(&self, known: ReplicatedHealth, now_ms: u64) -> bool {
        match known.health {
            Health::Suspect => true,
            Health::Alive => now_ms.saturating_sub(known.since_ms) < self.terms.suspect_after_ms,
            Health::Unknown | Health::Dead => false,
        }
    }

    /// Returns true if a peer has been silent for too long, as far as this leader knows. The timeout does not restart
    /// for a peer that is already suspect. Otherwise a series of short-lived leaders would postpone its death forever.
    fn is_silent(&self, peer: &PeerId, known: ReplicatedHealth, now_ms: u64) -> bool {
        let last_ms = match (self.heard.get(peer), known.health) {
            (Some(heard), _) => heard.last_ms,
            (None, Health::Suspect) => return true,
            (None, Health::Unknown) => self.since_ms.max(known.since_ms),
            (None, Health::Alive | Health::Dead) => self.since_ms,
        };
        now_ms.saturating_sub(last_ms) >= self.terms.suspect_after_ms
    }

    /// Returns true if a peer's latest report says that it is about to stop.
    fn is_leaving(&self, peer: &PeerId) -> bool {
        let heard = self.heard.get(peer);
        heard.is_some_and(|heard| heard.report.condition.is_stopping())
    }

    fn is_steady(&self, peer: &PeerId) -> bool {
        let heard = self.heard.get(peer);
        heard.is_some_and(|heard| heard.steady >= self.terms.steady_beats)
    }
}

#[cfg(test)]
mod tests;
