//! The things that keep clients from keys or delay a move, as heartbeats report them.

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    time::Duration,
};

use proto::v1::{Obstacle, obstacle::Kind};
use statemachine_rules::FAILURE_CHARS_MAX;
use tokio::time::Instant;

use super::ShardKey;

const REPORTED_MAX: usize = 16;
const SHARDS_MAX: usize = 1_024;
/// The most streaks, and the most ended obstacles.
const KEPT_MAX: usize = 4_096;
/// A shorter obstacle is not reported. Shards whose times differ by less share an entry.
const RESOLUTION: Duration = Duration::from_secs(1);
/// An ended obstacle is repeated for this long after a leader has received it, so that it survives an election.
const REPEATED_FOR: Duration = Duration::from_secs(10);
/// The rest of a longer time between two answered heartbeats does not count for that, because it may have had no leader.
pub(super) const DELIVERY_GAP_MAX: Duration = Duration::from_secs(2);
/// A streak ends if it has no further failure in this time.
const STREAK_GAP_MAX: Duration = Duration::from_secs(10);
/// Failed requests are an obstacle only if they span this time and this many keys.
const FAILING_SPAN_MIN: Duration = Duration::from_secs(2);
const FAILING_KEYS_MIN: usize = 3;
/// One shard of many, or two keys, have a shorter streak by chance.
const LONG_STREAK: u64 = 10;
/// One key's failures, or waits without any failure, are an obstacle only after this time.
const DOUBT_AFTER: Duration = Duration::from_secs(5);
const KEY_STREAK: u64 = 3;

/// The thing that an obstacle affects.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Subject {
    Lease,
    /// This process.
    Process,
    /// The service for which this peer stands.
    Service(Kind),
    /// The requests for all shards.
    Requests,
    /// The requests that still wait.
    Backlog,
    Shard(Kind, ShardKey),
    /// The requests for the key with this hash.
    Key(u64, ShardKey),
    /// An owned shard whose start has not begun.
    Waiting(ShardKey),
    Peer(String),
}

impl Subject {
    /// Returns the kind, the namespace and the peer of its entry in a heartbeat.
    fn heading(&self) -> (Kind, &str, &str) {
        match self {
            Self::Lease => (Kind::NoLease, "", ""),
            Self::Process | Self::Backlog => (Kind::Stalled, "", ""),
            Self::Service(kind) => (*kind, "", ""),
            Self::Requests => (Kind::Failing, "", ""),
            Self::Shard(kind, shard) => (*kind, &shard.namespace, ""),
            Self::Key(_, shard) => (Kind::KeyFailing, &shard.namespace, ""),
            Self::Waiting(shard) => (Kind::Starting, &shard.namespace, ""),
            Self::Peer(peer) => (Kind::Unreachable, "", peer),
        }
    }

    /// Returns 0 if it affects all shards, and 2 for one key. At a limit, the highest rank gives way first.
    fn rank(&self) -> usize {
        match self {
            Self::Key(..) => 2,
            Self::Shard(..) | Self::Waiting(_) | Self::Peer(_) => 1,
            Self::Lease | Self::Process | Self::Service(_) | Self::Requests | Self::Backlog => 0,
        }
    }
}

struct Episode {
    since: Instant,
    until: Option<Instant>,
    detail: String,
    seen_revision: u64,
    /// The time of the first answered heartbeat after its end.
    delivered_at: Option<Instant>,
}

impl Episode {
    fn coincides_with(&self, other: &Self) -> bool {
        let is_close = |(one, other): (Instant, Instant)| one.max(other) - one.min(other) < RESOLUTION;
        let ends = self.until.zip(other.until);
        is_close((self.since, other.since)) && ends.map_or(self.until == other.until, is_close)
    }
}

/// Failures without a success between them.
struct Streak {
    /// The start of the attempt that failed first.
    since: Instant,
    first: Instant,
    last: Instant,
    failures: u64,
    /// The first few keys and shards.
    keys: BTreeSet<u64>,
    shards: BTreeSet<ShardKey>,
}

#[derive(Default)]
pub(super) struct Obstacles {
    open: BTreeMap<Subject, Episode>,
    ended: VecDeque<(Subject, Episode)>,
    streaks: BTreeMap<Subject, Streak>,
    last_success: Option<Instant>,
    last_delivery: Option<Instant>,
    /// That of the last heartbeat, answered or not.
    pub(super) seen_revision: u64,
}

impl Obstacles {
    /// Begins an obstacle, unless it has begun.
    pub(super) fn begin(&mut self, subject: Subject, since: Instant, detail: &str) {
        self.open.entry(subject).or_insert_with(|| Episode {
            since,
            until: None,
            detail: shorten(detail),
            seen_revision: self.seen_revision,
            delivered_at: None,
        });
    }

    /// Replaces the detail of an obstacle, if it lasts.
    pub(super) fn describe(&mut self, subject: &Subject, detail: &str) {
        if let Some(episode) = self.open.get_mut(subject) {
            episode.detail = shorten(detail);
        }
    }

    pub(super) fn end(&mut self, subject: &Subject, at: Instant) {
        self.streaks.remove(subject);
        let open = self.open.remove_entry(subject);
        if let Some((subject, mut episode)) = open.filter(|(_, episode)| at >= episode.since + RESOLUTION) {
            if self.ended.len() == KEPT_MAX {
                let oldest = self.ended.iter().position(|(subject, _)| subject.rank() > 0);
                self.ended.remove(oldest.unwrap_or(0));
            }
            episode.until = Some(at);
            self.ended.push_back((subject, episode));
        }
    }

    pub(super) fn since(&self, subject: &Subject) -> Option<Instant> {
        self.open.get(subject).map(|episode| episode.since)
    }

    /// Returns the shards whose moves wait for this peer.
    pub(super) fn blocked_shards(&self) -> Vec<ShardKey> {
        let shards = self.open.keys().filter_map(|subject| match subject {
            Subject::Shard(Kind::Draining | Kind::Holding, shard) => Some(shard.clone()),
            _ => None,
        });
        shards.collect()
    }

    /// Replaces the shards that wait for their start.
    pub(super) fn set_waiting(&mut self, shards: &BTreeSet<&ShardKey>, detail: &str, now: Instant) {
        let is_over = |subject: &&Subject| matches!(subject, Subject::Waiting(shard) if !shards.contains(shard));
        for subject in Vec::from_iter(self.open.keys().filter(is_over).cloned()) {
            self.end(&subject, now);
        }
        for &shard in shards {
            self.begin(Subject::Waiting(shard.clone()), now, detail);
        }
    }

    /// Records that this process has not run until now. A leader notices that only if there was one.
    ///
    /// The clock has omitted the time for which the machine was `suspended`, so earlier obstacles are that much older.
    pub(super) fn on_pause(&mut self, since: Instant, suspended: Duration) {
        for episode in self.open.values_mut().chain(self.ended.iter_mut().map(|(_, one)| one)) {
            for time in episode.until.iter_mut().chain([&mut episode.since]) {
                *time = time.checked_sub(suspended).unwrap_or(*time);
            }
        }
        self.begin(Subject::Process, since, "its process was paused");
        self.end(&Subject::Process, Instant::now());
    }

    pub(super) fn on_request_served(&mut self, shard: &ShardKey, key: u64, now: Instant) {
        self.last_success = Some(now);
        if !self.streaks.is_empty() {
            self.end(&Subject::Requests, now);
            self.end(&Subject::Shard(Kind::Failing, shard.clone()), now);
            self.end(&Subject::Key(key, shard.clone()), now);
        }
    }

    /// Notices a service that answers nothing, although its clients do not give up.
    ///
    /// `waiting` has the key and the start of each request, oldest first. Successes have lately taken up to `slowest`.
    pub(super) fn review_backlog(
        &mut self,
        waiting: impl Iterator<Item = (u64, Instant)>,
        slowest: Duration,
        now: Instant,
    ) {
        let success = self.last_success;
        // A request that has outlasted a success is a long poll.
        let overdue = waiting
            .filter(|(_, began)| Some(*began + RESOLUTION) >= success)
            .map(|(key, began)| (key, began.max(success.unwrap_or(began))))
            .take_while(|(_, began)| now >= *began + DOUBT_AFTER + slowest);
        let (keys, starts): (BTreeSet<_>, Vec<_>) = overdue.unzip();
        match starts[..] {
            // The first requests of a process may be long polls too, but those reconnect all at once.
            [first, .., last]
                if keys.len() >= FAILING_KEYS_MIN
                    && (success.is_some() || last >= first + FAILING_SPAN_MIN)
                    && !self.open.contains_key(&Subject::Requests) =>
            {
                self.begin(Subject::Backlog, first, "requests wait, and none succeeds");
            }
            _ => self.end(&Subject::Backlog, now),
        }
    }

    pub(super) fn on_request_failed(&mut self, shard: &ShardKey, key: u64, began: Instant, now: Instant, detail: &str) {
        let unserved = began.max(self.last_success.unwrap_or(began));
        for subject in [Subject::Requests, Subject::Shard(Kind::Failing, shard.clone())] {
            let Some(streak) = self.extend_streak(&subject, unserved, now) else {
                continue;
            };
            streak
                .keys
                .extend((streak.keys.len() < FAILING_KEYS_MIN).then_some(key));
            streak.shards.extend((streak.shards.len() < 2).then(|| shard.clone()));
            let is_long = streak.failures >= LONG_STREAK;
            let is_broad = streak.shards.len() > 1 || (subject.rank() > 0 && is_long);
            let keys_min = FAILING_KEYS_MIN - usize::from(is_long);
            if is_broad && streak.keys.len() >= keys_min && now >= streak.first + FAILING_SPAN_MIN {
                let since = streak.since;
                // An obstacle of all shards needs none for each.
                return self.begin(subject, since, detail);
            }
        }
        let subject = Subject::Key(key, shard.clone());
        if let Some(&mut Streak {
            since, first, failures, ..
        }) = self.extend_streak(&subject, began, now)
            && failures >= KEY_STREAK
            && now >= (since + DOUBT_AFTER).max(first + FAILING_SPAN_MIN)
        {
            self.begin(
                subject,
                since,
                &format!("no request succeeds for the key with the hash {key:016x}"),
            );
        }
    }

    pub(super) fn on_peer_reached(&mut self, peer: &str) {
        if !self.streaks.is_empty() {
            self.end(&Subject::Peer(peer.to_owned()), Instant::now());
        }
    }

    pub(super) fn on_peer_unreachable(&mut self, peer: &str, detail: &str) {
        let (subject, now) = (Subject::Peer(peer.to_owned()), Instant::now());
        let since = self.extend_streak(&subject, now, now).map(|streak| streak.since);
        if let Some(since) = since.filter(|since| now >= *since + RESOLUTION) {
            self.begin(subject, since, detail);
        }
    }

    fn extend_streak(&mut self, subject: &Subject, since: Instant, now: Instant) -> Option<&mut Streak> {
        if self.streaks.len() * subject.rank() >= KEPT_MAX && !self.streaks.contains_key(subject) {
            return None;
        }
        let streak = self.streaks.entry(subject.clone()).or_insert(Streak {
            since,
            first: now,
            last: now,
            failures: 0,
            keys: BTreeSet::new(),
            shards: BTreeSet::new(),
        });
        streak.last = now;
        streak.failures += 1;
        Some(streak)
    }

    /// Records that a leader has answered the heartbeat of the time `sent`.
    pub(super) fn on_delivered(&mut self, sent: Instant) {
        let gap = sent - self.last_delivery.replace(sent).unwrap_or(sent);
        self.ended.retain_mut(|(_, episode)| {
            episode.delivered_at = episode.delivered_at.map(|at| at + gap.saturating_sub(DELIVERY_GAP_MAX));
            episode.until > Some(sent) || sent < *episode.delivered_at.get_or_insert(sent) + REPEATED_FOR
        });
    }

    /// Returns the entries of a heartbeat. Those for all shards come first, then those that last, then the oldest.
    pub(super) fn report(&mut self, now: Instant) -> Vec<Obstacle> {
        let quiet = self.streaks.iter().filter(|(_, one)| now > one.last + STREAK_GAP_MAX);
        for (subject, last) in Vec::from_iter(quiet.map(|(subject, one)| (subject.clone(), one.last))) {
            self.end(&subject, last);
        }
        // A start that follows another obstacle is reported at once, or the outage would seem to have ended.
        let ended = self.ended.back().and_then(|(_, one)| one.until);
        let follows = |one: &Episode| ended.is_some_and(|ended| one.since < ended + DELIVERY_GAP_MAX);
        let open = self.open.iter().filter(|(subject, one)| {
            now >= one.since + RESOLUTION || (subject.heading().0 == Kind::Starting && follows(one))
        });
        let mut all = Vec::from_iter(open.chain(self.ended.iter().map(|(subject, one)| (subject, one))));
        all.sort_by_key(|(subject, one)| (subject.rank(), one.until.is_some(), one.since));
        let mut entries: Vec<(&Episode, Obstacle)> = Vec::new();
        for (subject, episode) in all {
            let (kind, namespace, peer) = subject.heading();
            let number = match subject {
                Subject::Shard(_, shard) | Subject::Key(_, shard) | Subject::Waiting(shard) => Some(shard.shard),
                _ => None,
            };
            let shared = entries.iter_mut().find(|(first, entry)| {
                (entry.kind(), &*entry.namespace, &*entry.peer) == (kind, namespace, peer)
                    && entry.shards.len() < SHARDS_MAX
                    && first.coincides_with(episode)
            });
            if let Some((_, entry)) = shared {
                entry.shards.extend(number);
            } else if entries.len() < REPORTED_MAX {
                let entry = Obstacle {
                    kind: kind.into(),
                    namespace: namespace.to_owned(),
                    shards: Vec::from_iter(number),
                    peer: peer.to_owned(),
                    age: (now - episode.since).try_into().ok(),
                    lasted: episode.until.and_then(|until| (until - episode.since).try_into().ok()),
                    detail: episode.detail.clone(),
                    seen_revision: episode.seen_revision,
                };
                entries.push((episode, entry));
            }
        }
        entries.into_iter().map(|(_, entry)| entry).collect()
    }
}

fn shorten(detail: &str) -> String {
    detail.chars().take(FAILURE_CHARS_MAX).collect()
}
