//! Writes the obstacles into a heartbeat, which has room for only a few entries.

use proto::v1::{Obstacle, obstacle::Kind};
use tokio::time::Instant;

use super::{DELIVERY_GAP_MAX, Episode, Obstacles, RESOLUTION, Subject};

const ENTRIES_MAX: usize = 16;
const SHARDS_PER_ENTRY_MAX: usize = 1_024;

/// An entry of a heartbeat, and the episode whose times it has.
struct Entry<'a> {
    message: Obstacle,
    first: &'a Episode,
}

impl<'a> Entry<'a> {
    fn new(subject: &Subject, episode: &'a Episode, now: Instant) -> Self {
        let message = Obstacle {
            kind: subject.kind().into(),
            namespace: namespace_of(subject).to_owned(),
            shards: Vec::from_iter(subject.shard().map(|shard| shard.shard)),
            peer: subject.peer().unwrap_or_default().to_owned(),
            age: (now - episode.since).try_into().ok(),
            lasted: episode.until.and_then(|until| (until - episode.since).try_into().ok()),
            detail: episode.detail.clone(),
            ..Obstacle::default()
        };
        Self {
            message,
            first: episode,
        }
    }

    /// Returns true if an obstacle differs from this entry only in its shard.
    fn can_take(&self, subject: &Subject, episode: &Episode) -> bool {
        let ends_alike = match (self.first.until, episode.until) {
            (Some(one), Some(other)) => are_close(one, other),
            (one, other) => one == other,
        };

        self.message.kind() == subject.kind()
            && self.message.namespace == namespace_of(subject)
            && self.message.peer == subject.peer().unwrap_or_default()
            && self.message.shards.len() < SHARDS_PER_ENTRY_MAX
            && are_close(self.first.since, episode.since)
            && ends_alike
    }
}

impl Obstacles {
    /// Returns the entries of a heartbeat. Those for all shards come first, then those that last, then the oldest.
    pub(in crate::peer) fn report(&mut self, now: Instant) -> Vec<Obstacle> {
        self.end_quiet_streaks(now);

        let open = self.open.iter();
        let due = open.filter(|(subject, episode)| self.is_due(subject, episode, now));
        let ended = self.ended.iter().map(|(subject, episode)| (subject, episode));
        let mut all = Vec::from_iter(due.chain(ended));
        all.sort_by_key(|(subject, episode)| (subject.narrowness(), episode.until.is_some(), episode.since));

        let mut entries = Vec::<Entry<'_>>::new();
        for (subject, episode) in all {
            if let Some(entry) = entries.iter_mut().find(|entry| entry.can_take(subject, episode)) {
                entry.message.shards.extend(subject.shard().map(|shard| shard.shard));
            } else if entries.len() < ENTRIES_MAX {
                entries.push(Entry::new(subject, episode, now));
            }
        }
        entries.into_iter().map(|entry| entry.message).collect()
    }

    /// Returns true if an open obstacle is reported.
    fn is_due(&self, subject: &Subject, episode: &Episode, now: Instant) -> bool {
        if now >= episode.since + RESOLUTION {
            return true;
        }

        // A start that follows another obstacle is reported at once, or the outage would seem to have ended.
        let last_end = self.ended.back().and_then(|(_, ended)| ended.until);
        subject.kind() == Kind::Starting && last_end.is_some_and(|end| episode.since < end + DELIVERY_GAP_MAX)
    }
}

fn namespace_of(subject: &Subject) -> &str {
    subject.shard().map_or("", |shard| &shard.namespace)
}

fn are_close(one: Instant, other: Instant) -> bool {
    one.max(other) - one.min(other) < RESOLUTION
}
