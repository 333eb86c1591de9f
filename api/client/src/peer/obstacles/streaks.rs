//! Infers obstacles from *streaks*: failures without a success between them.
//!
//! The counts of a heartbeat say how many requests fail. A streak says which keys are unserved, and since when.
//! A failed request extends the streaks of all requests, of its shard and of its key. The widest one that is long enough
//! becomes an obstacle, which the next success ends.

use std::{collections::BTreeSet, time::Duration};

use proto::v1::obstacle::Kind;
use tokio::time::Instant;

use super::{Obstacles, RESOLUTION, Subject};
use crate::peer::ShardKey;

/// The most streaks. Those of single keys may take half of that.
const STREAKS_MAX: usize = 4_096;
/// A streak ends if it has no further failure in this time.
const GAP_MAX: Duration = Duration::from_secs(10);
/// The shortest time from the first failure of an obstacle to its last.
pub(super) const SPAN_MIN: Duration = Duration::from_secs(2);
/// Fewer keys may be bad ones, while the others are served.
pub(super) const KEYS_MIN: usize = 3;
/// Failures in a row before one shard, or only two keys, are an obstacle. Fewer can happen by chance.
const LONG_STREAK: u64 = 10;
/// One key is an obstacle after this many failures, and this time without a success.
const KEY_FAILURES_MIN: u64 = 3;
const KEY_UNSERVED_MIN: Duration = Duration::from_secs(5);

pub(super) struct Streak {
    /// The start of the attempt that failed first.
    since: Instant,
    first_failure: Instant,
    last_failure: Instant,
    failures: u64,
    /// The first few keys and shards.
    keys: BTreeSet<u64>,
    shards: BTreeSet<ShardKey>,
}

impl Streak {
    fn note_key(&mut self, shard: &ShardKey, key: u64) {
        if self.keys.len() < KEYS_MIN {
            self.keys.insert(key);
        }
        if self.shards.len() < 2 {
            self.shards.insert(shard.clone());
        }
    }

    /// Returns true if the failures are too many, and too varied, to be chance or a bad key.
    fn proves_obstacle_of(&self, subject: &Subject) -> bool {
        if self.last_failure < self.first_failure + SPAN_MIN {
            return false;
        }

        let is_long = self.failures >= LONG_STREAK;
        let has_several_keys = self.keys.len() >= if is_long { 2 } else { KEYS_MIN };
        match subject {
            Subject::Requests => has_several_keys && self.shards.len() > 1,
            Subject::Key(..) => self.failures >= KEY_FAILURES_MIN && self.last_failure >= self.since + KEY_UNSERVED_MIN,
            _ => has_several_keys && is_long,
        }
    }
}

impl Obstacles {
    pub(in crate::peer) fn on_request_served(&mut self, shard: &ShardKey, key: u64, now: Instant) {
        self.last_success = Some(now);
        if !self.streaks.is_empty() {
            self.end(&Subject::Requests, now);
            self.end(&Subject::Shard(Kind::Failing, shard.clone()), now);
            self.end(&Subject::Key(key, shard.clone()), now);
        }
    }

    pub(in crate::peer) fn on_request_failed(
        &mut self,
        shard: &ShardKey,
        key: u64,
        began: Instant,
        now: Instant,
        detail: &str,
    ) {
        // Other keys were served until the last success, even if this request was already waiting then.
        let unserved_since = began.max(self.last_success.unwrap_or(began));
        for subject in [Subject::Requests, Subject::Shard(Kind::Failing, shard.clone())] {
            let Some(streak) = self.extend_streak(&subject, unserved_since, now) else {
                continue;
            };
            streak.note_key(shard, key);
            if streak.proves_obstacle_of(&subject) {
                let since = streak.since;
                // A wide obstacle needs no narrower ones.
                return self.begin(subject, since, detail);
            }
        }

        self.on_key_failed(shard, key, began, now);
    }

    pub(in crate::peer) fn on_key_failed(&mut self, shard: &ShardKey, key: u64, began: Instant, now: Instant) {
        let subject = Subject::Key(key, shard.clone());
        if let Some(streak) = self.extend_streak(&subject, began, now)
            && streak.proves_obstacle_of(&subject)
        {
            let since = streak.since;
            let detail = format!("no request succeeds for the key with the hash {key:016x}");
            self.begin(subject, since, &detail);
        }
    }

    pub(in crate::peer) fn on_peer_reached(&mut self, peer: &str) {
        if !self.streaks.is_empty() {
            self.end(&Subject::Peer(peer.to_owned()), Instant::now());
        }
    }

    pub(in crate::peer) fn on_peer_unreachable(&mut self, peer: &str, detail: &str) {
        let subject = Subject::Peer(peer.to_owned());
        let now = Instant::now();
        if let Some(streak) = self.extend_streak(&subject, now, now)
            && now >= streak.since + RESOLUTION
        {
            let since = streak.since;
            self.begin(subject, since, detail);
        }
    }

    /// Ends the streaks that have had no failure for a while, at the time of their last one.
    pub(super) fn end_quiet_streaks(&mut self, now: Instant) {
        let streaks = self.streaks.iter();
        let quiet = streaks.filter(|(_, streak)| now > streak.last_failure + GAP_MAX);
        let ends = Vec::from_iter(quiet.map(|(subject, streak)| (subject.clone(), streak.last_failure)));
        for (subject, at) in ends {
            self.end(&subject, at);
        }
    }

    /// Adds a failure to a streak. Returns `None` if there is no room for a new one.
    fn extend_streak(&mut self, subject: &Subject, since: Instant, now: Instant) -> Option<&mut Streak> {
        if self.streaks.len() * subject.narrowness() >= STREAKS_MAX && !self.streaks.contains_key(subject) {
            return None;
        }

        let streak = self.streaks.entry(subject.clone()).or_insert(Streak {
            since,
            first_failure: now,
            last_failure: now,
            failures: 0,
            keys: BTreeSet::new(),
            shards: BTreeSet::new(),
        });
        streak.last_failure = now;
        streak.failures += 1;
        Some(streak)
    }
}
