//! The last verdict on each peer, with the sums for each service and the queue of deadlines.
//!
//! A verdict holds until its deadline, or until its peer is marked as changed. A timely heartbeat of a live peer touches
//! nothing here. When the deadline comes, the peer is judged by its latest heartbeat and gets a later one.

use std::collections::{BTreeMap, BTreeSet};

use super::{Findings, MassSilence, PeersAhead, ReplicatedHealth, Terms};
use crate::{PeerId, ServiceId, record::Health};

/// Counts of alive and suspect peers that are not departing.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
pub(super) struct Attendance {
    pub total: u64,
    pub silent: u64,
    /// Peers that respond, but were silent so recently that others may still be reconnecting.
    pub returned: u64,
    /// Peers that have responded for the whole wait of a mass silence, and can take the others' shards.
    pub survivors: u64,
    /// Alive peers, departing or not, for whose first heartbeat this leader still waits.
    pub unheard: u64,
}

impl Attendance {
    fn combine(&mut self, other: Self, operation: fn(u64, u64) -> u64) {
        self.total = operation(self.total, other.total);
        self.silent = operation(self.silent, other.silent);
        self.returned = operation(self.returned, other.returned);
        self.survivors = operation(self.survivors, other.survivors);
        self.unheard = operation(self.unheard, other.unheard);
    }
}

/// The next step of a peer whose health is not settled.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Pending {
    /// A transition from the first health to the second is due.
    Transition(Health, Health),
    /// It is suspect, and its lease ends at this mesh time.
    Expiring(u64),
    /// It is dead unless its service is in mass silence. With a survivor, that delays it only until this mesh time.
    Expired(u64),
}

/// The result of judging one peer.
#[derive(Debug, Default, Clone, Copy)]
pub(super) struct Verdict {
    /// Its part of its service's counts.
    pub attendance: Attendance,
    pub pending: Option<Pending>,
    /// The mesh time from which it counts as silent, unless a heartbeat arrives.
    pub silent_at_ms: u64,
    /// The first mesh time at which the passing of time may change the verdict.
    pub deadline_ms: Option<u64>,
}

#[derive(Debug)]
struct Entry {
    service: Option<ServiceId>,
    stored: ReplicatedHealth,
    verdict: Verdict,
}

/// The verdicts on all peers.
#[derive(Debug, Default)]
pub(super) struct Verdicts {
    entries: BTreeMap<PeerId, Entry>,
    /// The peers to judge in the next evaluation, whatever their deadlines.
    changed: BTreeSet<PeerId>,
    deadlines: BTreeSet<(u64, PeerId)>,
    /// Registered peers count as one service.
    services: BTreeMap<Option<ServiceId>, Attendance>,
    pending: BTreeMap<PeerId, (Option<ServiceId>, Pending)>,
}

impl Verdicts {
    /// Stores a peer's replicated health, and marks the peer if that has changed.
    pub fn update(&mut self, peer: &PeerId, service: Option<&ServiceId>, stored: ReplicatedHealth) {
        let is_current = |entry: &Entry| entry.stored == stored && entry.service.as_ref() == service;
        if self.entries.get(peer).is_some_and(is_current) {
            return;
        }
        self.remove(peer);
        let entry = Entry {
            service: service.cloned(),
            stored,
            verdict: Verdict::default(),
        };
        self.entries.insert(peer.clone(), entry);
        self.mark(peer);
    }

    pub fn remove(&mut self, peer: &PeerId) {
        self.set(peer, Verdict::default());
        self.entries.remove(peer);
    }

    pub fn service_of(&self, peer: &PeerId) -> Option<&ServiceId> {
        self.entries.get(peer)?.service.as_ref()
    }

    pub fn peers(&self) -> impl Iterator<Item = (&PeerId, ReplicatedHealth)> {
        self.entries.iter().map(|(peer, entry)| (peer, entry.stored))
    }

    pub fn len(&self) -> usize {
        self.entries.len()
    }

    pub fn mark(&mut self, peer: &PeerId) {
        self.changed.insert(peer.clone());
    }

    pub fn mark_all(&mut self) {
        self.changed.extend(self.entries.keys().cloned());
    }

    /// Returns true if the peer was last judged as alive, with no transition due.
    pub fn is_responding(&self, peer: &PeerId) -> bool {
        let entry = self.entries.get(peer);
        entry.is_some_and(|entry| entry.stored.health == Health::Alive && entry.verdict.pending.is_none())
    }

    /// Removes and returns the marked peers.
    pub fn take_changed(&mut self) -> BTreeSet<PeerId> {
        std::mem::take(&mut self.changed)
    }

    /// Removes and returns a peer whose deadline has come.
    pub fn pop_due(&mut self, now_ms: u64) -> Option<PeerId> {
        self.deadlines
            .first()
            .filter(|(deadline_ms, _)| *deadline_ms <= now_ms)?;
        self.deadlines.pop_first().map(|(_, peer)| peer)
    }

    pub fn get(&self, peer: &PeerId) -> Option<(ReplicatedHealth, Verdict)> {
        self.entries.get(peer).map(|entry| (entry.stored, entry.verdict))
    }

    /// Replaces a peer's verdict in the sums, the queue and the pending steps.
    pub fn set(&mut self, peer: &PeerId, verdict: Verdict) {
        let Some(entry) = self.entries.get_mut(peer) else {
            return;
        };
        let before = std::mem::replace(&mut entry.verdict, verdict);
        if let Some(deadline_ms) = before.deadline_ms {
            self.deadlines.remove(&(deadline_ms, peer.clone()));
        }
        self.deadlines
            .extend(verdict.deadline_ms.map(|deadline_ms| (deadline_ms, peer.clone())));
        if before.attendance != verdict.attendance {
            let sum = self.services.entry(entry.service.clone()).or_default();
            sum.combine(before.attendance, u64::saturating_sub);
            sum.combine(verdict.attendance, u64::saturating_add);
            if *sum == Attendance::default() {
                self.services.remove(&entry.service);
            }
        }
        match verdict.pending {
            Some(pending) => drop(self.pending.insert(peer.clone(), (entry.service.clone(), pending))),
            None => drop(self.pending.remove(peer)),
        }
    }

    /// Returns true if a peer of a joined service is ahead of this cluster, or may still turn out to be.
    fn is_in_doubt(&self, service: &Option<ServiceId>, ahead: &PeersAhead) -> bool {
        let has_unheard = self.services.get(service).is_some_and(|sum| sum.unheard > 0);
        ahead.blocks(service) || (service.is_some() && has_unheard)
    }

    /// Returns the findings. It reads the services' sums, and only the peers with a pending step.
    pub fn findings(&self, terms: Terms, ahead: &PeersAhead, now_ms: u64) -> Findings {
        let mut findings = Findings::default();
        let mut expired = BTreeMap::<_, Vec<(&PeerId, u64)>>::new();
        for (peer, (service, pending)) in &self.pending {
            match *pending {
                Pending::Transition(Health::Unknown | Health::Dead, Health::Alive)
                    if self.is_in_doubt(service, ahead) => {}
                Pending::Transition(from, to) => findings.transitions.push((peer.clone(), from, to)),
                Pending::Expiring(expiry_ms) => {
                    findings.next_expiry_ms = Some(findings.next_expiry_ms.unwrap_or(expiry_ms).min(expiry_ms));
                }
                Pending::Expired(wait_end_ms) => expired.entry(service).or_default().push((peer, wait_end_ms)),
            }
        }
        let mut silences = Vec::new();
        for (service, attendance) in &self.services {
            let expired = expired.remove(&service).unwrap_or_default();
            let detect = |silent| MassSilence::detect(silent, attendance.total, terms.silent_percent_max);
            // Peers that have just returned still count as silent while another peer would otherwise be declared dead.
            let with_returned = detect(attendance.silent + attendance.returned);
            let silence = detect(attendance.silent).or(with_returned.filter(|_| !expired.is_empty()));
            let is_bounded = service.is_some() && attendance.survivors > 0;
            for (peer, wait_end_ms) in expired {
                if silence.is_none() || (is_bounded && now_ms >= wait_end_ms) {
                    findings.transitions.push((peer.clone(), Health::Suspect, Health::Dead));
                }
            }
            silences.extend(silence);
        }
        findings.mass_silence = MassSilence::sum(silences.into_iter());
        findings
    }
}
