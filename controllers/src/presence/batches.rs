//! Splits health transitions into commands, and backs off from peers whose transition was rejected.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use statemachine::{
    Backoff, MeshState, PeerId,
    record::{Health, Record},
};
use tokio::time::Instant;

/// Maximum number of peers per command, so that applying it takes at most a few milliseconds.
const BATCH_MAX: usize = 250;
/// Maximum record bytes per command. Each record counts twice, because history stores it before and after. The limit is
/// far below a command's maximum, and above twice the largest record, so one record always fits.
const BATCH_BYTES_MAX: usize = 256 * 1024;
/// The backoff for a peer whose transition was rejected. Doubles with each rejection.
const BACKOFF: Backoff = Backoff::from_secs(1, 30);

/// A peer, its old health and its new health.
pub(super) type Transition = (PeerId, Health, Health);

/// Backoff for peers whose health transition was refused, so that they do not delay other peers.
/// A command is refused as a whole, so its batch shrinks until one peer is left.
#[derive(Debug)]
pub(super) struct RejectionBackoff {
    peers: BTreeMap<PeerId, Pause>,
    /// Maximum number of peers in the next command.
    pub(super) batch_max: usize,
}

/// One peer's backoff.
#[derive(Debug, Clone, Copy)]
struct Pause {
    until: Instant,
    /// Number of consecutive rejections.
    rejections: u32,
}

impl Default for RejectionBackoff {
    fn default() -> Self {
        Self {
            peers: BTreeMap::new(),
            batch_max: BATCH_MAX,
        }
    }
}

impl RejectionBackoff {
    /// Removes peers that are in backoff from `transitions`. Forgets peers that have no transition.
    pub(super) fn filter_transitions(&mut self, transitions: &mut Vec<Transition>, now: Instant) {
        let found: BTreeSet<&PeerId> = transitions.iter().map(|(peer, ..)| peer).collect();
        self.peers.retain(|peer, _| found.contains(peer));
        transitions.retain(|(peer, ..)| self.peers.get(peer).is_none_or(|pause| pause.until <= now));
    }

    /// Records a command's outcome. Returns the number of its leading peers that the next command must skip.
    pub(super) fn record_outcome(&mut self, proposed: &[Transition], recorded: bool, now: Instant) -> usize {
        match proposed {
            _ if recorded => self.batch_max = self.batch_max.saturating_mul(2).min(BATCH_MAX),
            [(peer, ..)] => self.back_off(peer, now),
            several => {
                self.batch_max = (several.len() / 2).max(1);
                return 0;
            }
        }
        proposed.len()
    }

    fn back_off(&mut self, peer: &PeerId, now: Instant) {
        let times = self.peers.get(peer).map_or(0, |before| before.rejections);
        let pause = Pause {
            until: now + BACKOFF.delay(times),
            rejections: times.saturating_add(1),
        };
        self.peers.insert(peer.clone(), pause);
    }
}

/// Returns the number of transitions for the next command: at most `max`, and at least one if there are any.
pub(super) fn batch_len(transitions: &[Transition], max: usize, bytes_of: impl Fn(&PeerId) -> usize) -> usize {
    let mut bytes = 0_usize;
    let fits = transitions.iter().take(max).take_while(|(peer, ..)| {
        bytes = bytes.saturating_add(bytes_of(peer).saturating_mul(2));
        bytes <= BATCH_BYTES_MAX
    });
    fits.count().max(1).min(transitions.len())
}

/// Returns the encoded size of a peer's record.
pub(super) fn record_bytes(mesh: &MeshState, peer: &PeerId) -> usize {
    mesh.peer(peer).map_or(0, |peer| {
        Record::Peer(Arc::new(peer.clone())).encode(mesh.feature_level()).len()
    })
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use std::time::Duration;

    use super::*;

    fn id(number: usize) -> PeerId {
        PeerId::new(&format!("p{number}")).unwrap()
    }

    fn seen(count: usize) -> Vec<Transition> {
        let of = |number| (id(number), Health::Alive, Health::Suspect);
        (0..count).map(of).collect()
    }

    #[test]
    fn a_command_is_bounded_by_number_and_by_bytes() {
        assert_eq!(batch_len(&seen(1_000), BATCH_MAX, |_| 100), BATCH_MAX);
        assert_eq!(batch_len(&seen(3), BATCH_MAX, |_| 100), 3);
        assert_eq!(batch_len(&[], BATCH_MAX, |_| 100), 0);
        // Each record counts twice.
        assert_eq!(batch_len(&seen(1_000), BATCH_MAX, |_| BATCH_BYTES_MAX / 8), 4);
        // A batch always holds at least one peer, so all peers are eventually sent.
        assert_eq!(batch_len(&seen(1_000), BATCH_MAX, |_| BATCH_BYTES_MAX), 1);
        let all = seen(1_000);
        let (mut rest, mut commands) = (all.as_slice(), 0);
        while !rest.is_empty() {
            rest = &rest[batch_len(rest, BATCH_MAX, |_| 70_000)..];
            commands += 1;
        }
        assert_eq!(commands, 1_000);
        const { assert!(BATCH_BYTES_MAX < statemachine::UNIT_BYTES_MAX) };
    }

    #[test]
    fn rejected_command_delays_only_the_offending_peer() {
        let (mut refused, now) = (RejectionBackoff::default(), Instant::now());
        let (all, odd) = (seen(1_000), id(700));
        let (mut rest, mut commands, mut recorded) = (all.as_slice(), 0, 0);
        while !rest.is_empty() {
            let next = &rest[..batch_len(rest, refused.batch_max, |_| 100)];
            let goes = next.iter().all(|(peer, ..)| *peer != odd);
            let gone = refused.record_outcome(next, goes, now);
            recorded += if goes { gone } else { 0 };
            rest = &rest[gone..];
            commands += 1;
            assert!(commands < 40, "{recorded} are recorded");
        }
        assert_eq!(recorded, 999);
        assert_eq!(refused.peers.keys().collect::<Vec<_>>(), [&odd]);
        assert_eq!(refused.batch_max, BATCH_MAX, "the batch size recovers");
    }

    #[test]
    fn rejected_peer_backs_off_exponentially_without_blocking_others() {
        let mut refused = RejectionBackoff::default();
        let mut now = Instant::now();
        let alone = |number| [(id(number), Health::Alive, Health::Suspect)];
        let left = |refused: &mut RejectionBackoff, now| {
            let mut all = seen(3);
            refused.filter_transitions(&mut all, now);
            all.len()
        };
        let mut pauses = Vec::new();
        for _ in 0..40 {
            assert_eq!(left(&mut refused, now), 3);
            assert_eq!(refused.record_outcome(&alone(1), false, now), 1);
            assert_eq!(left(&mut refused, now), 2);
            let until = refused.peers[&id(1)].until;
            pauses.push(until - now);
            now = until;
        }
        let expected: Vec<Duration> = [1, 2, 4, 8, 16, 30, 30].map(Duration::from_secs).into();
        assert_eq!(pauses[..7], expected);
        assert_eq!(pauses.last(), Some(&BACKOFF.max));
        // Each peer has its own backoff.
        assert_eq!(refused.record_outcome(&alone(2), false, now), 1);
        assert_eq!(refused.peers[&id(2)].until, now + BACKOFF.first);
        assert_eq!(left(&mut refused, now), 2);
        // The backoff resets once the peer has no pending transition.
        refused.filter_transitions(&mut Vec::new(), now);
        refused.record_outcome(&alone(1), false, now);
        assert_eq!(refused.peers[&id(1)].until, now + BACKOFF.first);
    }
}
