//! The things that keep clients from keys or delay a move, as heartbeats report them.
//!
//! An obstacle has a [`Subject`], and passes through these states:
//!
//! ```text
//! begin --> open --end--> ended --a leader has had it for 10 s--> forgotten
//! ```
//!
//! Heartbeats report the open and the ended ones, so a leader also learns of those that it has missed.
//! The peer begins and ends most obstacles itself, as when it loses its lease. [`streaks`] and [`backlog`] infer the others
//! from requests.

mod backlog;
mod entries;
mod streaks;
mod subject;

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    time::Duration,
};

use proto::v1::obstacle::Kind;
use statemachine_rules::FAILURE_CHARS_MAX;
use tokio::time::Instant;

use self::streaks::Streak;
pub(super) use self::subject::Subject;
use super::ShardKey;

const ENDED_MAX: usize = 4_096;
/// A shorter obstacle is not reported. Shards whose times differ by less share an entry.
const RESOLUTION: Duration = Duration::from_secs(1);
/// An ended obstacle is repeated for this long after a leader has received it, so that it survives an election.
const REPEATED_FOR: Duration = Duration::from_secs(10);
/// A longer time between two answered heartbeats may have had no leader, so its rest does not count towards `REPEATED_FOR`.
pub(super) const DELIVERY_GAP_MAX: Duration = Duration::from_secs(2);

/// One occurrence of an obstacle.
struct Episode {
    since: Instant,
    until: Option<Instant>,
    detail: String,
    /// The time of the first answered heartbeat after its end.
    delivered_at: Option<Instant>,
}

#[derive(Default)]
pub(super) struct Obstacles {
    open: BTreeMap<Subject, Episode>,
    /// In the order in which they ended.
    ended: VecDeque<(Subject, Episode)>,
    streaks: BTreeMap<Subject, Streak>,
    /// The time of the last successful request.
    last_success: Option<Instant>,
    /// The time of the last heartbeat that a leader has answered.
    last_delivery: Option<Instant>,
}

impl Obstacles {
    /// Begins an obstacle, unless it has begun.
    pub(super) fn begin(&mut self, subject: Subject, since: Instant, detail: &str) {
        self.open.entry(subject).or_insert_with(|| Episode {
            since,
            until: None,
            detail: shorten(detail),
            delivered_at: None,
        });
    }

    /// Replaces the detail of an obstacle, if it lasts.
    pub(super) fn describe(&mut self, subject: &Subject, detail: &str) {
        if let Some(episode) = self.open.get_mut(subject) {
            episode.detail = shorten(detail);
        }
    }

    /// Ends an obstacle, and the streak of failures that may have led to it.
    pub(super) fn end(&mut self, subject: &Subject, at: Instant) {
        self.streaks.remove(subject);
        let Some((subject, mut episode)) = self.open.remove_entry(subject) else {
            return;
        };
        if at < episode.since + RESOLUTION {
            return;
        }

        // An obstacle of all shards is the last to give way.
        if self.ended.len() == ENDED_MAX {
            let oldest = self.ended.iter().position(|(subject, _)| subject.narrowness() > 0);
            self.ended.remove(oldest.unwrap_or(0));
        }
        episode.until = Some(at);
        self.ended.push_back((subject, episode));
    }

    /// Returns the start of an obstacle, if it lasts.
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
        let earlier = |time: Instant| time.checked_sub(suspended).unwrap_or(time);
        let ended = self.ended.iter_mut().map(|(_, episode)| episode);
        for episode in self.open.values_mut().chain(ended) {
            episode.since = earlier(episode.since);
            episode.until = episode.until.map(earlier);
        }

        self.begin(Subject::Process, since, "its process was paused");
        self.end(&Subject::Process, Instant::now());
    }

    /// Records that a leader has answered the heartbeat of the time `sent`, and forgets what was repeated long enough.
    pub(super) fn on_delivered(&mut self, sent: Instant) {
        let gap = sent - self.last_delivery.replace(sent).unwrap_or(sent);
        let leaderless = gap.saturating_sub(DELIVERY_GAP_MAX);

        self.ended.retain_mut(|(_, episode)| {
            if let Some(delivered_at) = &mut episode.delivered_at {
                *delivered_at += leaderless;
            }
            // This heartbeat has not carried the end yet.
            if episode.until > Some(sent) {
                return true;
            }
            sent < *episode.delivered_at.get_or_insert(sent) + REPEATED_FOR
        });
    }
}

fn shorten(detail: &str) -> String {
    detail.chars().take(FAILURE_CHARS_MAX).collect()
}
