//! Splits health transitions into commands, and backs off from peers whose transition was rejected.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use statemachine::{
    MeshState, PeerId,
    record::{Health, Record},
};
use tokio::time::Instant;

/// The most peers of one command, so that applying it takes a few milliseconds at the most.
const BATCH_MAX: usize = 250;
/// The most bytes of records in one command, each counted as often as history has it: before and after. Far below what a
/// command may change, and above twice the largest record, so that one always fits.
const BATCH_BYTES_MAX: usize = 256 * 1024;
/// How long a peer of whom nothing could be recorded is left out, the first time; it doubles each time after that.
const PAUSE: Duration = Duration::from_secs(1);
/// How long at the most.
const PAUSE_MAX: Duration = Duration::from_secs(30);

/// Which peer, how it was seen, and how it is.
pub(super) type Seen = (PeerId, Health, Health);

/// Backoff for peers whose health transition was refused, so that they do not delay other peers.
/// A command is refused as a whole, so its batch shrinks until one peer is left.
#[derive(Debug)]
pub(super) struct Refused {
    peers: BTreeMap<PeerId, Pause>,
    /// The most peers of the next command.
    pub(super) most: usize,
}

/// For how long a peer is left out.
#[derive(Debug, Clone, Copy)]
struct Pause {
    until: Instant,
    /// How often it was refused in a row.
    times: u32,
}

impl Default for Refused {
    fn default() -> Self {
        Self {
            peers: BTreeMap::new(),
            most: BATCH_MAX,
        }
    }
}

impl Refused {
    /// Removes peers that are in backoff from `seen`. Forgets peers that are no longer in `seen`.
    pub(super) fn leave_out(&mut self, seen: &mut Vec<Seen>, now: Instant) {
        let found: BTreeSet<&PeerId> = seen.iter().map(|(peer, ..)| peer).collect();
        self.peers.retain(|peer, _| found.contains(peer));
        seen.retain(|(peer, ..)| self.peers.get(peer).is_none_or(|pause| pause.until <= now));
    }

    /// Takes note of what became of a command. Answers how many of its peers, from the first on, the next one goes without.
    pub(super) fn note(&mut self, proposed: &[Seen], recorded: bool, now: Instant) -> usize {
        match proposed {
            _ if recorded => self.most = self.most.saturating_mul(2).min(BATCH_MAX),
            [(peer, ..)] => self.set_aside(peer, now),
            several => {
                self.most = (several.len() / 2).max(1);
                return 0;
            }
        }
        proposed.len()
    }

    fn set_aside(&mut self, peer: &PeerId, now: Instant) {
        let times = self.peers.get(peer).map_or(0, |before| before.times);
        let pause = PAUSE.saturating_mul(1_u32.checked_shl(times).unwrap_or(u32::MAX));
        let pause = Pause {
            until: now + pause.min(PAUSE_MAX),
            times: times.saturating_add(1),
        };
        self.peers.insert(peer.clone(), pause);
    }
}

/// How many of these make the next command, of `most` at the most: one at least, if there is one.
pub(super) fn batch(seen: &[Seen], most: usize, bytes_of: impl Fn(&PeerId) -> usize) -> usize {
    let mut bytes = 0_usize;
    let fits = seen.iter().take(most).take_while(|(peer, ..)| {
        bytes = bytes.saturating_add(bytes_of(peer).saturating_mul(2));
        bytes <= BATCH_BYTES_MAX
    });
    fits.count().max(1).min(seen.len())
}

/// How large a peer's record is in history.
pub(super) fn record_bytes(mesh: &MeshState, peer: &PeerId) -> usize {
    mesh.peer(peer).map_or(0, |peer| {
        Record::Peer(Arc::new(peer.clone())).encode(mesh.feature_level()).len()
    })
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::*;

    fn id(number: usize) -> PeerId {
        PeerId::new(&format!("p{number}")).unwrap()
    }

    fn seen(count: usize) -> Vec<Seen> {
        let of = |number| (id(number), Health::Alive, Health::Suspect);
        (0..count).map(of).collect()
    }

    #[test]
    fn a_command_is_bounded_by_number_and_by_bytes() {
        assert_eq!(batch(&seen(1_000), BATCH_MAX, |_| 100), BATCH_MAX);
        assert_eq!(batch(&seen(3), BATCH_MAX, |_| 100), 3);
        assert_eq!(batch(&[], BATCH_MAX, |_| 100), 0);
        // Counted twice, as history has it.
        assert_eq!(batch(&seen(1_000), BATCH_MAX, |_| BATCH_BYTES_MAX / 8), 4);
        // One always goes, and none is left behind by those before it.
        assert_eq!(batch(&seen(1_000), BATCH_MAX, |_| BATCH_BYTES_MAX), 1);
        let all = seen(1_000);
        let (mut rest, mut commands) = (all.as_slice(), 0);
        while !rest.is_empty() {
            rest = &rest[batch(rest, BATCH_MAX, |_| 70_000)..];
            commands += 1;
        }
        assert_eq!(commands, 1_000);
        const { assert!(BATCH_BYTES_MAX < statemachine::UNIT_BYTES_MAX) };
    }

    #[test]
    fn a_refused_command_costs_only_the_peer_that_it_is_refused_for() {
        let (mut refused, now) = (Refused::default(), Instant::now());
        let (all, odd) = (seen(1_000), id(700));
        let (mut rest, mut commands, mut recorded) = (all.as_slice(), 0, 0);
        while !rest.is_empty() {
            let next = &rest[..batch(rest, refused.most, |_| 100)];
            let goes = next.iter().all(|(peer, ..)| *peer != odd);
            let gone = refused.note(next, goes, now);
            recorded += if goes { gone } else { 0 };
            rest = &rest[gone..];
            commands += 1;
            assert!(commands < 40, "{recorded} are recorded");
        }
        assert_eq!(recorded, 999);
        assert_eq!(refused.peers.keys().collect::<Vec<_>>(), [&odd]);
        assert_eq!(refused.most, BATCH_MAX, "as many as ever go again");
    }

    #[test]
    fn who_is_refused_is_left_out_for_longer_each_time_and_holds_up_nobody() {
        let mut refused = Refused::default();
        let mut now = Instant::now();
        let alone = |number| [(id(number), Health::Alive, Health::Suspect)];
        let left = |refused: &mut Refused, now| {
            let mut all = seen(3);
            refused.leave_out(&mut all, now);
            all.len()
        };
        let mut pauses = Vec::new();
        for _ in 0..40 {
            assert_eq!(left(&mut refused, now), 3);
            assert_eq!(refused.note(&alone(1), false, now), 1);
            assert_eq!(left(&mut refused, now), 2);
            let until = refused.peers[&id(1)].until;
            pauses.push(until - now);
            now = until;
        }
        let expected: Vec<Duration> = [1, 2, 4, 8, 16, 30, 30].map(Duration::from_secs).into();
        assert_eq!(pauses[..7], expected);
        assert_eq!(pauses.last(), Some(&PAUSE_MAX));
        // Another one waits for itself alone.
        assert_eq!(refused.note(&alone(2), false, now), 1);
        assert_eq!(refused.peers[&id(2)].until, now + PAUSE);
        assert_eq!(left(&mut refused, now), 2);
        // It went well, so that nothing of it was left to be recorded: the next time it is a second again.
        refused.leave_out(&mut Vec::new(), now);
        refused.note(&alone(1), false, now);
        assert_eq!(refused.peers[&id(1)].until, now + PAUSE);
    }
}
