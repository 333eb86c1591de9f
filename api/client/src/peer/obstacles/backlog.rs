//! Notices a service that answers nothing, although its clients do not give up. No count shows that, because nothing ends.

use std::{collections::BTreeSet, time::Duration};

use tokio::time::Instant;

use super::{
    Obstacles, RESOLUTION, Subject,
    streaks::{KEYS_MIN, SPAN_MIN},
};

/// A request is overdue once it has waited this much longer than recent successes took.
const OVERDUE_AFTER: Duration = Duration::from_secs(5);

impl Obstacles {
    /// `waiting` has the key and the start of each request, oldest first. Successes have lately taken up to `slowest`.
    pub(in crate::peer) fn review_backlog(
        &mut self,
        waiting: impl Iterator<Item = (u64, Instant)>,
        slowest: Duration,
        now: Instant,
    ) {
        let is_failing = self.open.contains_key(&Subject::Requests);
        match self.stalled_since(waiting, OVERDUE_AFTER + slowest, now) {
            Some(since) if !is_failing => self.begin(Subject::Backlog, since, "requests wait, and none succeeds"),
            Some(_) | None => self.end(&Subject::Backlog, now),
        }
    }

    /// Returns the start of the first overdue request, if those of several keys are overdue.
    fn stalled_since(
        &self,
        waiting: impl Iterator<Item = (u64, Instant)>,
        patience: Duration,
        now: Instant,
    ) -> Option<Instant> {
        let mut keys = BTreeSet::new();
        let mut first = None;
        let mut last = None;
        for (key, began) in waiting {
            // A later request has succeeded, so this one says nothing about the whole service.
            if self.last_success.is_some_and(|success| began + RESOLUTION < success) {
                continue;
            }
            let since = began.max(self.last_success.unwrap_or(began));
            if now < since + patience {
                break;
            }
            keys.insert(key);
            first.get_or_insert(since);
            last = Some(since);
        }

        // The first requests of a process may be long polls, but those reconnect all at once.
        let may_be_polls = self.last_success.is_none() && last? < first? + SPAN_MIN;
        if keys.len() < KEYS_MIN || may_be_polls {
            return None;
        }
        first
    }
}
