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
//! It also ends after two of their leases, if another peer of a joined service has responded throughout.
//! Draining and leaving peers are exempt: their silence is expected, and their shards must move anyway.
//!
//! After the history is forked at an earlier revision, leases may exist that it does not record. Until those of a
//! service have expired, none of its peers is declared dead, and it gets only keeping leases.
//!
//! If all disks were rolled back, only the peers know it ([`PeersAhead`]). So a new leader hears the alive peers of a
//! service before it lets another process of that service become alive.

mod ahead;
mod census;
mod feed;
mod heartbeat;
mod keeping;
mod leases;
mod ranges;
mod replaced;
mod report;
mod silence;
mod terms;
mod verdicts;

use std::{collections::BTreeMap, mem, sync::Arc};

pub use ahead::{PeerAhead, PeersAhead};
pub use census::{Census, MASS_SILENCE, MassSilence, ReplicatedHealth};
pub use feed::{HealthChanges, HealthFeed};
pub use heartbeat::{HeartbeatState, Reports};
pub use leases::{Lease, Leases, Pause};
pub use ranges::{RANGE_LOADS_MAX, RANGE_OCTILES_MAX, RangeLoad, RangeReport};
pub use report::{
    Condition, FAILURE_CHARS_MAX, FAILURES_MAX, HOTTEST_MAX, HotShard, KEY_FAILURES_MAX, KeyFailure, Obstacle,
    ObstacleKind, Report, RequestCounts, ShardCall, ShardFailure, TELEMETRY_MAX, TELEMETRY_NAME_BYTES_MAX,
};
pub use silence::EarlierSilences;
use statemachine_rules::is_planted;
pub use terms::{SUCCESSOR_INTERVAL_MS, Terms};

use self::verdicts::{Attendance, Pending, Verdict, Verdicts};
use crate::{PeerId, ServiceId, record::Health};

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

/// One leader's table of heartbeats.
#[derive(Debug)]
pub struct Table {
    terms: Terms,
    leases: Leases,
    /// Mesh time at which this leader took over, or resumed after a stall. Silence counts from then at the earliest.
    since_ms: u64,
    /// Mesh time at which this table was created. Earlier leaders renewed no lease after it.
    created_ms: u64,
    /// The leases that earlier leaders are taken to have granted.
    inherited: Leases,
    /// The mesh time until which a silence may be due to this leader's lack of CPU time.
    strained_until_ms: u64,
    earlier_silences: EarlierSilences,
    ahead: PeersAhead,
    reports: Reports,
    /// For each peer that this leader has suspected, the start of the alive period that the suspicion ends.
    /// No lease is renewed in that period, even for a heartbeat that was confirmed before the suspicion.
    suspected: BTreeMap<PeerId, u64>,
    verdicts: Verdicts,
    /// Mesh time of the last evaluation.
    evaluated_ms: u64,
}

impl Table {
    /// Creates the table of a leader that takes over now, in a mesh with one lease for all peers.
    #[must_use]
    pub fn new(terms: Terms, now_ms: u64) -> Self {
        Self::with_leases(terms, Leases::uniform(Lease::new(terms.lease_ms)), now_ms)
    }

    /// Creates the table of a leader that takes over now.
    #[must_use]
    pub fn with_leases(terms: Terms, leases: Leases, now_ms: u64) -> Self {
        let mut inherited = leases.clone();
        inherited.withdraw_paused(&leases);
        Self {
            terms,
            leases,
            since_ms: now_ms,
            created_ms: now_ms,
            inherited,
            strained_until_ms: 0,
            earlier_silences: EarlierSilences::default(),
            ahead: PeersAhead::default(),
            reports: Reports::new(),
            suspected: BTreeMap::new(),
            verdicts: Verdicts::default(),
            evaluated_ms: now_ms,
        }
    }

    /// Replaces the parameters and the leases.
    pub fn set_terms(&mut self, terms: Terms, leases: Leases) {
        if terms == self.terms && leases == self.leases {
            return;
        }
        self.inherited.withdraw_paused(&leases);
        self.terms = terms;
        self.leases = leases;
        self.verdicts.mark_all();
    }

    /// Records that a peer is ahead of this cluster. That counts until any lease that it holds has expired.
    pub fn record_ahead(&mut self, peer: PeerAhead, now_ms: u64) {
        let expiry_ms = self.service_expiry_ms(self.leases.of(peer.service.as_ref()));
        self.ahead.insert(peer, now_ms + expiry_ms);
    }

    /// Returns the peers that are ahead of this cluster.
    #[must_use]
    pub fn peers_ahead(&self) -> &PeersAhead {
        &self.ahead
    }

    /// Returns the leases of all services.
    #[must_use]
    pub fn leases(&self) -> &Leases {
        &self.leases
    }

    /// Returns the lease of a peer's service. The table knows the service of every peer that it can have made alive.
    fn lease_of(&self, peer: &PeerId) -> Lease {
        self.leases.of(self.verdicts.service_of(peer))
    }

    /// Returns the parameters for a peer's next lease.
    #[must_use]
    pub fn terms_of(&self, peer: &PeerId, stored: ReplicatedHealth) -> Terms {
        self.terms.for_peer(self.lease_of(peer).granted_ms, stored.lease_ms)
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
        mut report: Report,
    ) -> u64 {
        let leaving = report.condition == Condition::Leaving;
        let before = self.reports.get(peer);
        // A late heartbeat of a process whose name was taken over must not count for its successor.
        if stored.joined.is_some() && before.is_some_and(|state| state.joined > stored.joined) {
            return 0;
        }
        let before = before.filter(|state| state.joined == stored.joined);
        let terms = self.terms_of(peer, stored);
        let last_ms = before.map_or(received_ms, |state| state.last_ms);
        let in_time = received_ms.saturating_sub(last_ms) < terms.suspect_after_ms
            || received_ms < self.excused_until_ms(last_ms);
        let interval_ms = match stored.health == Health::Unknown && stored.joined.is_some() {
            true => terms.fast_interval_ms().min(SUCCESSOR_INTERVAL_MS),
            false => terms.fast_interval_ms(),
        };
        let leased_until_ms = before.map_or(0, |state| state.leased_until_ms);
        let lease_ms = if leaving || self.lease_of(peer).is_paused() {
            0
        } else {
            self.lease_ms(peer, stored, leased_until_ms, received_ms)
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
        let earlier_ranges = before.and_then(|state| state.ranges.as_ref());
        let ranges = RangeReport::next(
            earlier_ranges,
            mem::take(&mut report.range_loads),
            report.load,
            received_ms,
        );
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
            ranges,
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
        self.store(peer, state);
        debug_assert!(
            lease_ms == 0
                || stored.health == Health::Alive
                || received_ms + lease_ms < self.expiry_ms(peer, stored)
                || is_planted("hasty-death"),
            "the lease of {peer} outlasts the wait for its death"
        );
        lease_ms
    }

    /// Returns a full lease for an alive peer. For one under suspicion, returns the rest of the last lease that this
    /// leader granted or an earlier one may have. Every verdict waits for both.
    fn lease_ms(&self, peer: &PeerId, stored: ReplicatedHealth, leased_until_ms: u64, received_ms: u64) -> u64 {
        let full_ms = self.terms_of(peer, stored).lease_ms;
        let suspected_ms = match stored.health {
            Health::Alive if !self.has_suspected(peer, stored) || is_planted("forgotten-suspicion") => return full_ms,
            // The suspicion is not committed yet.
            Health::Alive => u64::MAX,
            Health::Suspect => stored.since_ms,
            Health::Unknown | Health::Dead => return 0,
        };
        let own_ms = leased_until_ms.min(suspected_ms.saturating_add(full_ms));
        let inherited = self.inherited.of(self.verdicts.service_of(peer));
        let inherited_ms = self.created_ms.min(suspected_ms) + inherited.granted_ms.min(full_ms);
        // An earlier time of arrival may be from a clock that had not reached the last commit yet.
        let inherited_ms = inherited_ms.saturating_sub(received_ms.max(self.created_ms));
        own_ms.saturating_sub(received_ms).max(inherited_ms).min(full_ms)
    }

    /// Stores a heartbeat. Marks its peer for the next evaluation, unless the heartbeat only postpones a deadline.
    fn store(&mut self, peer: &PeerId, state: HeartbeatState) {
        let summary = |state: &HeartbeatState| (state.joined, state.report.condition.is_stopping());
        let after = summary(&state);
        let before = self.reports.insert(peer.clone(), Arc::new(state));
        if before.is_none_or(|before| summary(&before) != after) || !self.verdicts.is_responding(peer) {
            self.verdicts.mark(peer);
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

    /// Forgets a peer that is no longer registered.
    pub fn forget(&mut self, peer: &PeerId) {
        self.reports.remove(peer);
        self.suspected.remove(peer);
        self.verdicts.remove(peer);
    }

    /// Learns the service and the replicated health of peers, without judging them.
    pub fn update<'a>(&mut self, changed: impl Iterator<Item = (&'a PeerId, Option<&'a ServiceId>, ReplicatedHealth)>) {
        for (peer, service, stored) in changed {
            self.verdicts.update(peer, service, stored);
        }
    }

    /// Computes the health transitions that are due. Only peers that have changed or reached a deadline are judged.
    ///
    /// `changed` must include every peer whose service or replicated health is new to this table: see [`HealthFeed`].
    /// That state must be from the leadership in which this table was created.
    #[must_use]
    pub fn evaluate<'a>(
        &mut self,
        now_ms: u64,
        changed: impl Iterator<Item = (&'a PeerId, Option<&'a ServiceId>, ReplicatedHealth)>,
    ) -> Findings {
        self.update(changed);
        if now_ms < mem::replace(&mut self.evaluated_ms, now_ms) {
            self.verdicts.mark_all();
        }
        for peer in self.verdicts.take_changed() {
            let Some((stored, _)) = self.verdicts.get(&peer) else {
                self.forget(&peer);
                continue;
            };
            if self
                .reports
                .get(&peer)
                .is_some_and(|state| state.joined < stored.joined)
            {
                self.reports.remove(&peer);
            }
            self.judge(&peer, stored, self.silent_at_ms(&peer, stored), now_ms);
        }
        while let Some(peer) = self.verdicts.pop_due(now_ms) {
            let Some((stored, queued)) = self.verdicts.get(&peer) else {
                continue;
            };
            let silent_at_ms = match is_planted("unpostponed-deadline") {
                true => queued.silent_at_ms,
                false => self.silent_at_ms(&peer, stored),
            };
            self.judge(&peer, stored, silent_at_ms, now_ms);
        }
        self.ahead.remove_expired(now_ms);
        self.verdicts.findings(self.terms, &self.ahead, now_ms)
    }

    /// Renews the verdict on a peer. Every time that it compares with `now_ms` must be among the deadlines.
    fn judge(&mut self, peer: &PeerId, stored: ReplicatedHealth, silent_at_ms: u64, now_ms: u64) {
        let heartbeat = self.state_of(peer);
        let is_silent = now_ms >= silent_at_ms;
        let is_unheard = heartbeat.is_none() && !is_silent;
        let is_steady = heartbeat.is_some_and(|state| state.steady >= self.terms.steady_beats);
        let departing = stored.departing || heartbeat.is_some_and(|state| state.report.condition.is_stopping());
        let settled_ms = stored.since_ms + self.terms.suspect_after_ms;
        let is_heard = heartbeat.is_some();
        let survivor_ms = self.survivor_at_ms(peer, stored);
        let excused_ms = self.excused_until_ms(heartbeat.map_or(stored.since_ms, |state| state.last_ms));
        let to = |next| Some(Pending::Transition(stored.health, next));
        let pending = match stored.health {
            Health::Alive if is_silent || self.has_suspected(peer, stored) => {
                self.suspected.insert(peer.clone(), stored.since_ms);
                to(Health::Suspect)
            }
            Health::Alive => None,
            _ if !is_silent && stored.may_serve && is_steady => to(Health::Alive),
            Health::Suspect if is_silent && !self.lease_of(peer).is_paused() => {
                match self.expiry_ms(peer, stored).max(excused_ms) {
                    expiry_ms if now_ms < expiry_ms => Some(Pending::Expiring(expiry_ms)),
                    _ if departing => to(Health::Dead),
                    _ => Some(Pending::Expired(self.mass_silence_end_ms(peer, stored))),
                }
            }
            // It has never held a lease, so there is none to wait for.
            Health::Unknown if is_silent && stored.joined.is_some() => to(Health::Dead),
            Health::Unknown | Health::Suspect | Health::Dead => None,
        };
        let is_alive = stored.health == Health::Alive;
        let unheard = (is_alive && is_unheard).into();
        let attendance = match (is_alive || stored.health == Health::Suspect) && !departing {
            true => Attendance {
                unheard,
                total: 1,
                silent: is_silent.into(),
                returned: (!is_silent && (!is_alive || now_ms < settled_ms)).into(),
                survivors: (is_alive && is_heard && pending.is_none() && now_ms >= survivor_ms).into(),
            },
            false => Attendance {
                unheard,
                ..Attendance::default()
            },
        };
        let deadlines = match pending {
            Some(Pending::Expiring(expiry_ms)) => [expiry_ms; 3],
            _ if is_alive => [silent_at_ms, settled_ms, survivor_ms],
            _ => [silent_at_ms; 3],
        };
        let verdict = Verdict {
            attendance,
            pending,
            silent_at_ms,
            deadline_ms: deadlines.into_iter().filter(|at_ms| *at_ms > now_ms).min(),
        };
        self.verdicts.set(peer, verdict);
    }

    /// Returns the mesh time at which every lease of a suspect peer has expired.
    fn expiry_ms(&self, peer: &PeerId, stored: ReplicatedHealth) -> u64 {
        if is_planted("hasty-death") {
            return 0;
        }
        self.last_renewal_ms(peer, stored) + self.own_expiry_ms(peer, stored)
    }

    /// Returns the latest mesh time at which any leader may have renewed the lease of a suspect peer.
    fn last_renewal_ms(&self, peer: &PeerId, stored: ReplicatedHealth) -> u64 {
        let heard_ms = self.reports.get(peer).map_or(0, |state| state.last_ms);
        let since_ms = if is_planted("uncounted-election") {
            0
        } else {
            self.since_ms
        };
        heard_ms.max(since_ms).min(stored.since_ms)
    }

    /// Returns the time after which any lease of a peer has expired, even one that was granted under earlier settings.
    #[must_use]
    pub fn own_expiry_ms(&self, peer: &PeerId, stored: ReplicatedHealth) -> u64 {
        let own = self.terms.for_peer(self.lease_of(peer).longest_ms, stored.lease_ms);
        own.expiry_ms(own.lease_ms)
    }

    fn has_suspected(&self, peer: &PeerId, stored: ReplicatedHealth) -> bool {
        self.suspected
            .get(peer)
            .is_some_and(|since_ms| *since_ms >= stored.since_ms)
    }

    /// Returns true if a suspect peer is still silent, and a successor cannot get a lease before its last one has expired.
    /// Mass silence does not change that. It counts from the suspicion, so `stored` may be from any leadership.
    ///
    /// During a pause of leases, the successor waits for those of the lost history anyway.
    #[must_use]
    pub fn lease_expired(&self, peer: &PeerId, stored: ReplicatedHealth, now_ms: u64) -> bool {
        stored.health == Health::Suspect
            && now_ms >= self.silent_at_ms(peer, stored)
            && (now_ms >= stored.since_ms + self.own_expiry_ms(peer, stored) || is_planted("hasty-death"))
    }

    /// Returns true if a suspect peer is still silent, and its last lease has run out. This serves only reports.
    /// A verdict also waits for a mass silence.
    #[must_use]
    pub fn has_run_out_of_lease(&self, peer: &PeerId, stored: ReplicatedHealth, now_ms: u64) -> bool {
        stored.health == Health::Suspect
            && !self.lease_of(peer).is_paused()
            && now_ms >= self.silent_at_ms(peer, stored)
            && now_ms >= self.expiry_ms(peer, stored)
    }

    /// Returns the time after which every lease of a service has expired, even one from earlier settings.
    #[must_use]
    pub fn service_expiry_ms(&self, lease: Lease) -> u64 {
        self.terms.expiry_ms(lease.longest_ms)
    }
}

#[cfg(test)]
mod scan_tests;
#[cfg(test)]
mod tests;
