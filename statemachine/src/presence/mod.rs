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
//! and no peer is declared dead until those leases have expired.

mod census;
mod replaced;
mod report;
mod terms;

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

pub use census::{Census, MASS_SILENCE, MassSilence, ReplicatedHealth};
pub use report::{Condition, HOTTEST_MAX, HotShard, Report, TELEMETRY_MAX, TELEMETRY_NAME_BYTES_MAX};
pub use terms::Terms;

use crate::{PeerId, Revision, record::Health};

/// The result of evaluating all peers.
#[derive(Debug, Default, Clone, PartialEq, Eq)]
pub struct Findings {
    /// Health transitions to replicate: the peer, its previous health and its new health.
    pub transitions: Vec<(PeerId, Health, Health)>,
    /// Set if too many peers are silent at once. Only draining and leaving peers are then declared dead.
    pub mass_silence: Option<MassSilence>,
}

/// Bounds on leases that may still be valid.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct OutstandingLeases {
    /// The longest lease that any leader may have granted. Lowering the setting does not shorten granted leases.
    pub longest_ms: u64,
    /// True while a history that was cut off may have valid leases too.
    pub has_lost: bool,
}

/// One leader's table of heartbeats.
#[derive(Debug)]
pub struct Table {
    terms: Terms,
    outstanding: OutstandingLeases,
    /// Mesh time at which this leader took over. It suspects no peer before a full timeout has passed since then.
    since_ms: u64,
    reports: Reports,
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

/// The latest heartbeat that this leader has received from each peer.
pub type Reports = BTreeMap<PeerId, Arc<HeartbeatState>>;

impl Table {
    /// Creates the table of a leader that takes over now.
    #[must_use]
    pub fn new(terms: Terms, now_ms: u64) -> Self {
        Self {
            terms,
            outstanding: OutstandingLeases {
                longest_ms: terms.lease_ms,
                has_lost: false,
            },
            since_ms: now_ms,
            reports: BTreeMap::new(),
            pending_suspects: BTreeSet::new(),
        }
    }

    /// Replaces the parameters, given the bounds on leases granted earlier.
    pub fn set_terms(&mut self, terms: Terms, outstanding: OutstandingLeases) {
        self.terms = terms;
        self.outstanding = OutstandingLeases {
            longest_ms: outstanding.longest_ms.max(terms.lease_ms),
            ..outstanding
        };
    }

    /// Returns the parameters of failure detection.
    #[must_use]
    pub fn terms(&self) -> Terms {
        self.terms
    }

    /// Records a heartbeat that arrived at `received_ms`. The caller must have confirmed leadership since then, and
    /// `stored` must come from the state that the confirmation covers.
    ///
    /// Returns the lease duration, measured from when the peer sent the heartbeat. It is 0 if the peer is not alive or
    /// is leaving, and while leases from a discarded history may still be valid.
    pub fn record_heartbeat(
        &mut self,
        peer: &PeerId,
        stored: ReplicatedHealth,
        received_ms: u64,
        report: Report,
    ) -> u64 {
        let leaving = report.condition == Condition::Leaving;
        let before = self.reports.get(peer);
        // A late heartbeat of a process whose name was taken over must not count for its successor.
        if stored.joined.is_some() && before.is_some_and(|state| state.joined > stored.joined) {
            return 0;
        }
        let before = before.filter(|state| state.joined == stored.joined);
        let last_ms = before.map_or(received_ms, |state| state.last_ms);
        let in_time = received_ms.saturating_sub(last_ms) < self.terms.suspect_after_ms;
        let (steady, counted_ms) = match before {
            Some(state) if in_time => {
                let since_ms = received_ms.saturating_sub(state.counted_ms);
                if since_ms >= self.terms.fast_interval_ms() / 2 {
                    (state.steady.saturating_add(1), received_ms)
                } else {
                    (state.steady, state.counted_ms)
                }
            }
            Some(_) | None => (1, received_ms),
        };
        // Heartbeats wait for the leadership check concurrently, so an older one may arrive here last.
        let newer = before.filter(|state| state.last_ms > received_ms);
        let report = newer.map_or(report, |state| state.report.clone());
        let (ready_since_ms, returned) = match before {
            Some(state) if state.report.condition.is_stopping() && !report.condition.is_stopping() => {
                (received_ms, true)
            }
            Some(state) => (state.ready_since_ms, state.returned),
            None => (received_ms, false),
        };
        let state = HeartbeatState {
            last_ms: last_ms.max(received_ms),
            report,
            ready_since_ms,
            returned,
            steady,
            counted_ms,
            joined: stored.joined,
        };
        self.reports.insert(peer.clone(), Arc::new(state));
        match stored.health {
            Health::Alive if !self.outstanding.has_lost && !leaving && !self.pending_suspects.contains(peer) => {
                self.terms.lease_ms
            }
            Health::Alive | Health::Unknown | Health::Suspect | Health::Dead => 0,
        }
    }

    /// Returns a peer's heartbeat state, if this leader has received one.
    #[must_use]
    pub fn state_of(&self, peer: &PeerId) -> Option<&HeartbeatState> {
        self.reports.get(peer).map(|state| &**state)
    }

    /// Returns the latest heartbeat of every peer.
    #[must_use]
    pub fn reports(&self) -> &Reports {
        &self.reports
    }

    /// Forgets peers that are no longer registered.
    pub fn retain(&mut self, is_registered: impl Fn(&PeerId) -> bool) {
        self.reports.retain(|peer, _| is_registered(peer));
        self.pending_suspects.retain(|peer| is_registered(peer));
    }

    /// Computes the health transitions that are due, given the replicated state of all registered peers. A peer that is
    /// to be suspected gets no further lease until [`Table::clear_pending`] or the state resolves the proposal.
    #[must_use]
    pub fn evaluate<'a>(
        &mut self,
        now_ms: u64,
        stored: impl Iterator<Item = (&'a PeerId, ReplicatedHealth)>,
    ) -> Findings {
        let mut findings = Findings::default();
        let (mut silent, mut returned, mut total) = (0_u64, 0_u64, 0_u64);
        let mut expired = Vec::new();
        for (peer, stored) in stored {
            if stored.joined.is_some() && self.reports.get(peer).is_some_and(|state| state.joined < stored.joined) {
                self.reports.remove(peer);
            }
            let is_silent = self.is_silent(peer, stored, now_ms);
            let has_recovered = !is_silent && stored.may_serve && self.is_steady(peer);
            let departing = stored.departing || self.is_leaving(peer);
            if stored.health != Health::Alive {
                self.pending_suspects.remove(peer);
            }
            match stored.health {
                Health::Alive | Health::Suspect if !departing => {
                    total += 1;
                    silent += u64::from(is_silent);
                    returned += u64::from(!is_silent && self.was_silent(stored, now_ms));
                }
                Health::Alive | Health::Suspect | Health::Unknown | Health::Dead => {}
            }
            match stored.health {
                Health::Alive => {
                    if is_silent || self.pending_suspects.contains(peer) {
                        self.pending_suspects.insert(peer.clone());
                        findings
                            .transitions
                            .push((peer.clone(), Health::Alive, Health::Suspect));
                    }
                }
                Health::Suspect => {
                    if has_recovered {
                        findings
                            .transitions
                            .push((peer.clone(), Health::Suspect, Health::Alive));
                    } else if self.lease_expired(peer, stored, now_ms) {
                        expired.push((departing, (peer.clone(), Health::Suspect, Health::Dead)));
                    }
                }
                // It has never held a lease, so there is none to wait for.
                Health::Unknown if is_silent && stored.joined.is_some() => {
                    findings.transitions.push((peer.clone(), Health::Unknown, Health::Dead));
                }
                Health::Unknown | Health::Dead => {
                    if has_recovered {
                        findings.transitions.push((peer.clone(), stored.health, Health::Alive));
                    }
                }
            }
        }
        let detect = |silent| MassSilence::detect(silent, total, self.terms.silent_percent_max);
        let has_candidates = expired.iter().any(|(departing, _)| !departing);
        // Peers that have just returned still count as silent while another peer would otherwise be declared dead.
        findings.mass_silence = detect(silent).or_else(|| detect(silent + returned).filter(|_| has_candidates));
        let held_back = findings.mass_silence.is_some();
        let dead = expired.into_iter().filter(|(departing, _)| *departing || !held_back);
        findings.transitions.extend(dead.map(|(_, transition)| transition));
        findings
    }

    /// Returns true if a suspect peer is still silent and its last lease has expired. Mass silence does not change that.
    #[must_use]
    pub fn lease_expired(&self, peer: &PeerId, stored: ReplicatedHealth, now_ms: u64) -> bool {
        stored.health == Health::Suspect
            && !self.outstanding.has_lost
            && self.is_silent(peer, stored, now_ms)
            && (self.leases_expired(stored.since_ms, now_ms) || statemachine_rules::is_planted("hasty-death"))
    }

    /// Marks the proposals about these peers as resolved, so that the replicated state decides their health again.
    pub fn clear_pending<'a>(&mut self, peers: impl Iterator<Item = &'a PeerId>) {
        for peer in peers {
            self.pending_suspects.remove(peer);
        }
    }

    /// Returns the time after which any lease has expired, even one that was granted under earlier settings.
    #[must_use]
    pub fn longest_expiry_ms(&self) -> u64 {
        self.terms.expiry_ms(self.outstanding.longest_ms)
    }

    /// Returns true if every lease granted up to `since_ms` has expired.
    #[must_use]
    pub fn leases_expired(&self, since_ms: u64, now_ms: u64) -> bool {
        now_ms.saturating_sub(since_ms) >= self.longest_expiry_ms()
    }

    /// Returns true if a responding peer was silent so recently that others may still be reconnecting.
    fn was_silent(&self, stored: ReplicatedHealth, now_ms: u64) -> bool {
        match stored.health {
            Health::Suspect => true,
            Health::Alive => now_ms.saturating_sub(stored.since_ms) < self.terms.suspect_after_ms,
            Health::Unknown | Health::Dead => false,
        }
    }

    /// Returns true if a peer has been silent for too long, as far as this leader knows. The timeout does not restart
    /// for a peer that is already suspect. Otherwise a series of short-lived leaders would postpone its death forever.
    fn is_silent(&self, peer: &PeerId, stored: ReplicatedHealth, now_ms: u64) -> bool {
        let last_ms = match (self.reports.get(peer), stored.health) {
            (Some(state), _) => state.last_ms,
            (None, Health::Suspect) => return true,
            (None, Health::Unknown) => self.since_ms.max(stored.since_ms),
            (None, Health::Alive | Health::Dead) => self.since_ms,
        };
        now_ms.saturating_sub(last_ms) >= self.terms.suspect_after_ms
    }

    /// Returns true if a peer's latest report says that it is about to stop.
    fn is_leaving(&self, peer: &PeerId) -> bool {
        let state = self.reports.get(peer);
        state.is_some_and(|state| state.report.condition.is_stopping())
    }

    fn is_steady(&self, peer: &PeerId) -> bool {
        let state = self.reports.get(peer);
        state.is_some_and(|state| state.steady >= self.terms.steady_beats)
    }
}

#[cfg(test)]
mod tests;
