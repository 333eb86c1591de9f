//! The time from which a peer counts as silent, and the waits of a mass silence.

use std::{collections::BTreeMap, mem};

use super::{Pause, ReplicatedHealth, Table};
use crate::{PeerId, record::Health};

/// The time for which this node has led without a heartbeat of each alive peer, before its present timers began.
///
/// A leader counts silence from its election. Without this sum, leaders that each last less than
/// `presence.suspect_after` would never suspect a peer. An early suspicion is safe: a death waits for the lease.
#[derive(Debug, Default, Clone)]
pub struct EarlierSilences(BTreeMap<PeerId, EarlierSilence>);

#[derive(Debug, Clone, Copy)]
struct EarlierSilence {
    /// The mesh time at which the peer became alive. The silence does not count for a later life.
    alive_since_ms: u64,
    length_ms: u64,
}

impl Table {
    /// Continues the silences that this node has observed as an earlier leader. Call it before the first evaluation.
    pub fn continue_silences(&mut self, earlier: EarlierSilences) {
        self.earlier_silences = earlier;
    }

    /// Returns the silences of the alive peers that have sent no heartbeat since the timers began.
    #[must_use]
    pub fn silences(&self) -> EarlierSilences {
        // A leader that was short of CPU time may itself have caused a silence.
        let observed_ms = self
            .evaluated_ms
            .saturating_sub(self.since_ms.max(self.strained_until_ms));

        let mut silences = BTreeMap::new();
        for (peer, stored) in self.verdicts.peers() {
            if stored.health == Health::Alive && !self.has_heard(peer) {
                let silence = EarlierSilence {
                    alive_since_ms: stored.since_ms,
                    length_ms: self.earlier_silence_ms(peer, stored) + observed_ms,
                };
                silences.insert(peer.clone(), silence);
            }
        }
        EarlierSilences(silences)
    }

    /// Restarts the timers, because this leader has stalled and may have missed heartbeats.
    pub fn restart_timers(&mut self, now_ms: u64) {
        self.earlier_silences = self.silences();
        self.since_ms = now_ms;
        self.verdicts.mark_all();
    }

    /// Postpones suspicions and deaths, because this leader is short of CPU time and may be the cause of a silence.
    /// Peers that have backed off meanwhile get the usual timeout to return.
    pub fn record_strain(&mut self, now_ms: u64) {
        if now_ms >= mem::replace(&mut self.strained_until_ms, now_ms + self.terms.suspect_after_ms) {
            self.verdicts.mark_all();
        }
    }

    /// Returns the mesh time until which strain excuses a silence that began at `heard_ms`.
    pub(super) fn excused_until_ms(&self, heard_ms: u64) -> u64 {
        let limit_ms = heard_ms.saturating_add(self.terms.excused_max_ms());
        self.strained_until_ms.min(limit_ms)
    }

    /// Returns the mesh time from which a peer is silent, as far as this leader knows. The timeout does not restart
    /// for a peer that is already suspect. Otherwise a series of short-lived leaders would postpone its death forever.
    pub(super) fn silent_at_ms(&self, peer: &PeerId, stored: ReplicatedHealth) -> u64 {
        let terms = self.terms_of(peer, stored);
        let reconnected_ms = self.since_ms + terms.reconnect_ms(self.verdicts.len());
        let last_ms = match (self.reports.get(peer), stored.health) {
            (Some(state), Health::Alive) => state.last_ms.max(reconnected_ms),
            (Some(state), _) => state.last_ms,
            (None, Health::Suspect) => return 0,
            (None, Health::Unknown) => reconnected_ms.max(stored.since_ms),
            (None, Health::Alive) => reconnected_ms,
            (None, Health::Dead) => self.since_ms,
        };
        if stored.health != Health::Alive {
            return last_ms.saturating_add(terms.suspect_after_ms);
        }

        // Every leader leaves a peer the time for one heartbeat.
        let rest_ms = terms
            .suspect_after_ms
            .saturating_sub(self.earlier_silence_ms(peer, stored));
        let timeout_ms = rest_ms.max(terms.heartbeat_interval_ms());
        last_ms.saturating_add(timeout_ms).max(self.excused_until_ms(last_ms))
    }

    /// Returns true if a heartbeat of the peer has arrived since the timers began.
    fn has_heard(&self, peer: &PeerId) -> bool {
        self.state_of(peer).is_some_and(|state| state.last_ms >= self.since_ms)
    }

    fn earlier_silence_ms(&self, peer: &PeerId, stored: ReplicatedHealth) -> u64 {
        match self.earlier_silences.0.get(peer) {
            Some(silence) if silence.alive_since_ms == stored.since_ms && !self.has_heard(peer) => silence.length_ms,
            Some(_) | None => 0,
        }
    }

    /// Returns the mesh time until which a mass silence keeps a suspect peer from being declared dead.
    ///
    /// A peer that has missed the failure of a cluster and the whole pause after it has had its time to reconnect.
    pub(super) fn mass_silence_end_ms(&self, peer: &PeerId, stored: ReplicatedHealth) -> u64 {
        let end_ms = stored.since_ms + self.terms_of(peer, stored).mass_silence_wait_ms();
        match self.lease_of(peer).pause {
            Pause::Ended { ended_ms, .. } if stored.since_ms <= ended_ms && self.state_of(peer).is_none() => {
                end_ms.min(ended_ms)
            }
            Pause::None | Pause::Running | Pause::Ended { .. } => end_ms,
        }
    }

    /// Returns the mesh time from which an alive peer proves that the network of its service works. It must have been
    /// alive for the whole wait of a mass silence, or through a whole pause.
    pub(super) fn survivor_at_ms(&self, peer: &PeerId, stored: ReplicatedHealth) -> u64 {
        let end_ms = stored.since_ms + self.terms_of(peer, stored).mass_silence_wait_ms();
        match self.lease_of(peer).pause {
            Pause::Ended { began_ms, ended_ms } if stored.since_ms <= began_ms => end_ms.min(ended_ms),
            Pause::None | Pause::Running | Pause::Ended { .. } => end_ms,
        }
    }
}
