//! Failure detection: the leader derives peer health from heartbeats.
//!
//! This is soft state of one leader, without IO. The caller supplies the time and the heartbeats, and proposes the
//! resulting transitions. Only health transitions are replicated ([`crate::ObservePeers`]), each with its mesh time. A
//! new leader continues from them, so elections never postpone a verdict.
//!
//! A peer may serve while it holds a lease. A heartbeat renews the lease only after leadership is confirmed, and only
//! if the peer is alive and not under suspicion. The peer measures the lease from when it sent the heartbeat.
//! That precedes the heartbeat's arrival, and the start of every later leader's table.
//! A suspect peer is therefore dead one lease and the drift after the later of those two times.
//! It is also dead that long after its suspicion, under any leader.
//!
//! If too many peers of a service are silent at once, the network is the likelier cause, so none is declared dead.
//! This lasts until the silent peers have had time to reconnect, because they do not all return at once.
//! It also ends after two leases, if another peer of a joined service has responded throughout.
//! Draining and leaving peers are exempt: their silence is expected, and their shards must move anyway.
//!
//! After the history is forked at an earlier revision, leases may exist that it does not record. No lease is granted
//! and no peer is declared dead until those leases have expired.

mod census;
mod replaced;
mod report;
mod terms;

use std::{collections::BTreeMap, sync::Arc};

pub use census::{Census, MASS_SILENCE, MassSilence, ReplicatedHealth};
pub use report::{
    Condition, FAILURE_CHARS_MAX, FAILURES_MAX, HOTTEST_MAX, HotShard, Report, ShardCall, ShardFailure, TELEMETRY_MAX,
    TELEMETRY_NAME_BYTES_MAX,
};
use statemachine_rules::is_planted;
pub use terms::{SUCCESSOR_INTERVAL_MS, Terms};

use crate::{PeerId, Revision, ServiceId, record::Health};

/// The result of evaluating all peers.
#[derive(Debug, Default, Clone, PartialEq, Eq)]
pub struct Findings {
    /// Health transitions to replicate: the peer, its previous health and its new health.
    pub transitions: Vec<(PeerId, Health, Health)>,
    /// Set if too many peers of a service are silent at once.
    pub mass_silence: Option<MassSilence>,
    /// The mesh time at which the next lease of a suspect peer expires.
    pub next_expiry_ms: Option<u64>,
}

/// The peers of one service, in one evaluation.
#[derive(Default)]
struct Attendance<'a> {
    total: u64,
    silent: u64,
    returned: u64,
    /// True if a peer has responded for the whole wait of a mass silence, and can take the others' shards.
    has_survivor: bool,
    /// The peers whose lease has expired, with the time of their suspicion.
    expired: Vec<(&'a PeerId, u64)>,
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
    /// Mesh time at which this leader took over, or resumed after a stall. Silence counts from then at the earliest.
    since_ms: u64,
    reports: Reports,
    /// For each peer that this leader has suspected, the start of the alive period that the suspicion ends.
    /// No lease is renewed in that period, even for a heartbeat that was confirmed before the suspicion.
    suspected: BTreeMap<PeerId, u64>,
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
    /// The mesh time at which the last renewed lease ends.
    leased_until_ms: u64,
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
            leased_until_ms: 0,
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
            suspected: BTreeMap::new(),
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

    /// Counts all silence from now on, because this leader has stalled and may have missed heartbeats.
    pub fn restart_timers(&mut self, now_ms: u64) {
        self.since_ms = now_ms;
    }

    /// Returns the parameters of failure detection.
    #[must_use]
    pub fn terms(&self) -> Terms {
        self.terms
    }

    /// Records a heartbeat that arrived at `received_ms`. The caller must have confirmed leadership since then, and
    /// `stored` must come from the state that the confirmation covers.
    ///
    /// Returns the lease duration, measured from when the peer sent the heartbeat. A suspect peer gets the rest of its
    /// last lease. It is 0 for other peers that are not alive or are leaving, and while leases from a discarded history may
    /// still be valid.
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
        let terms = self.terms.with_lease(stored.lease_ms);
        let last_ms = before.map_or(received_ms, |state| state.last_ms);
        let in_time = received_ms.saturating_sub(last_ms) < terms.suspect_after_ms;
        let interval_ms = match stored.health == Health::Unknown && stored.joined.is_some() {
            true => terms.fast_interval_ms().min(SUCCESSOR_INTERVAL_MS),
            false => terms.fast_interval_ms(),
        };
        let leased_until_ms = before.map_or(0, |state| state.leased_until_ms);
        let lease_ms = match stored.health {
            _ if leaving || self.outstanding.has_lost => 0,
            Health::Alive if !self.has_suspected(peer, stored) || is_planted("forgotten-suspicion") => terms.lease_ms,
            Health::Alive => leased_until_ms.saturating_sub(received_ms).min(terms.lease_ms),
            Health::Suspect => leased_until_ms
                .min(stored.since_ms + terms.lease_ms)
                .saturating_sub(received_ms),
            Health::Unknown | Health::Dead => 0,
        };
        let (steady, counted_ms) = match before {
            Some(state) if in_time => {
                let since_ms = received_ms.saturating_sub(state.counted_ms);
                if since_ms >= interval_ms / 2 {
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
            leased_until_ms: match lease_ms {
                0 => leased_until_ms,
                _ => leased_until_ms.max(received_ms + lease_ms),
            },
        };
        self.reports.insert(peer.clone(), Arc::new(state));
        lease_ms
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
        self.suspected.retain(|peer, _| is_registered(peer));
    }

    /// Computes the health transitions that are due, given all peers with their services and replicated health.
    /// That state must be from the leadership in which this table was created.
    #[must_use]
    pub fn evaluate<'a>(
        &mut self,
        now_ms: u64,
        stored: impl Iterator<Item = (&'a PeerId, Option<&'a ServiceId>, ReplicatedHealth)>,
    ) -> Findings {
        let mut findings = Findings::default();
        let mut services = BTreeMap::<_, Attendance<'_>>::new();
        let wait_ms = 2 * self.terms.lease_ms;
        for (peer, service, stored) in stored {
            if stored.joined.is_some() && self.reports.get(peer).is_some_and(|state| state.joined < stored.joined) {
                self.reports.remove(peer);
            }
            let is_silent = self.is_silent(peer, stored, now_ms);
            let has_recovered = !is_silent && stored.may_serve && self.is_steady(peer);
            let departing = stored.departing || self.is_leaving(peer);
            let attendance = services.entry(service).or_default();
            if matches!(stored.health, Health::Alive | Health::Suspect) && !departing {
                attendance.total += 1;
                attendance.silent += u64::from(is_silent);
                attendance.returned += u64::from(!is_silent && self.was_silent(stored, now_ms));
            }
            let next = match stored.health {
                Health::Alive if is_silent || self.has_suspected(peer, stored) => {
                    self.suspected.insert(peer.clone(), stored.since_ms);
                    Some(Health::Suspect)
                }
                Health::Alive => {
                    attendance.has_survivor |= !departing && now_ms >= stored.since_ms.max(self.since_ms) + wait_ms;
                    None
                }
                Health::Unknown | Health::Suspect | Health::Dead if has_recovered => Some(Health::Alive),
                Health::Suspect if is_silent && !self.outstanding.has_lost => {
                    let expiry_ms = self.expiry_ms(peer, stored);
                    if now_ms < expiry_ms {
                        findings.next_expiry_ms = Some(findings.next_expiry_ms.unwrap_or(expiry_ms).min(expiry_ms));
                    } else if !departing {
                        attendance.expired.push((peer, stored.since_ms));
                    }
                    (now_ms >= expiry_ms && departing).then_some(Health::Dead)
                }
                // It has never held a lease, so there is none to wait for.
                Health::Unknown if is_silent && stored.joined.is_some() => Some(Health::Dead),
                Health::Unknown | Health::Suspect | Health::Dead => None,
            };
            findings
                .transitions
                .extend(next.map(|next| (peer.clone(), stored.health, next)));
        }
        let mut silences = Vec::new();
        for (service, attendance) in services {
            let detect = |silent| MassSilence::detect(silent, attendance.total, self.terms.silent_percent_max);
            // Peers that have just returned still count as silent while another peer would otherwise be declared dead.
            let with_returned = detect(attendance.silent + attendance.returned);
            let silence = detect(attendance.silent).or(with_returned.filter(|_| !attendance.expired.is_empty()));
            let is_bounded = service.is_some() && attendance.has_survivor;
            for (peer, suspected_ms) in attendance.expired {
                if silence.is_none() || (is_bounded && now_ms >= suspected_ms + wait_ms) {
                    findings.transitions.push((peer.clone(), Health::Suspect, Health::Dead));
                }
            }
            silences.extend(silence);
        }
        findings.mass_silence = MassSilence::sum(silences.into_iter());
        findings
    }

    /// Returns the mesh time at which every lease of a suspect peer has expired.
    fn expiry_ms(&self, peer: &PeerId, stored: ReplicatedHealth) -> u64 {
        if is_planted("hasty-death") {
            return 0;
        }
        let longest = Terms {
            lease_ms: self.outstanding.longest_ms,
            ..self.terms
        };
        let own = longest.with_lease(stored.lease_ms);
        let heard_ms = self.reports.get(peer).map_or(0, |state| state.last_ms);
        let since_ms = if is_planted("uncounted-election") {
            0
        } else {
            self.since_ms
        };
        heard_ms.max(since_ms).min(stored.since_ms) + own.expiry_ms(own.lease_ms)
    }

    fn has_suspected(&self, peer: &PeerId, stored: ReplicatedHealth) -> bool {
        self.suspected
            .get(peer)
            .is_some_and(|since_ms| *since_ms >= stored.since_ms)
    }

    /// Returns true if a suspect peer is still silent and its last lease has expired. Mass silence does not change that.
    /// It counts from the suspicion, so `stored` may be from any leadership.
    #[must_use]
    pub fn lease_expired(&self, peer: &PeerId, stored: ReplicatedHealth, now_ms: u64) -> bool {
        stored.health == Health::Suspect
            && !self.outstanding.has_lost
            && self.is_silent(peer, stored, now_ms)
            && (self.leases_expired(stored.since_ms, now_ms) || is_planted("hasty-death"))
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
            (Some(state), Health::Alive) => state.last_ms.max(self.since_ms),
            (Some(state), _) => state.last_ms,
            (None, Health::Suspect) => return true,
            (None, Health::Unknown) => self.since_ms.max(stored.since_ms),
            (None, Health::Alive | Health::Dead) => self.since_ms,
        };
        now_ms.saturating_sub(last_ms) >= self.terms.with_lease(stored.lease_ms).suspect_after_ms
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
