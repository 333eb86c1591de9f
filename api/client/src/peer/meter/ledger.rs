//! A peer's unanswered requests and open streams.

use std::{collections::BTreeMap, time::Duration};

use proto::v1::HeartbeatRequest;
use tokio::time::Instant;

use super::{counts::Counts, outcomes::Outcomes};
use crate::peer::{ShardKey, obstacles::Obstacles};

/// The leader rejects a heartbeat with more telemetry figures.
const TELEMETRY_MAX: usize = 32;

/// The key that some work is charged to.
#[derive(Clone)]
pub(in crate::peer) struct Account {
    /// The claimed shard. After a split or a merge, only the hash finds the right one.
    pub shard: ShardKey,
    pub hash: Option<u64>,
    pub is_read: bool,
}

impl Account {
    fn hash_or_number(&self) -> u64 {
        self.hash.unwrap_or(self.shard.shard.into())
    }
}

/// The end of a request's wait for its response.
#[derive(Clone, Copy)]
pub(in crate::peer) enum Ending {
    Answered { has_failed: bool },
    Abandoned,
    Dropped,
    Excused,
}

/// The open work, by serial number.
#[derive(Default)]
pub(in crate::peer) struct Ledger {
    begun: u64,
    waiting: BTreeMap<u64, (u64, Instant)>,
    streams: BTreeMap<u64, Account>,
    streams_counted_until: Option<Instant>,
    outcomes: Outcomes,
    pub counts: Counts,
    /// True once the program has recorded a response. A program that records none drops its successes too.
    has_answers: bool,
}

impl Ledger {
    /// Adds a request, and returns its serial number.
    pub fn begin(&mut self, account: &Account, now: Instant) -> u64 {
        self.begun += 1;
        self.waiting.insert(self.begun, (account.hash_or_number(), now));
        self.begun
    }

    pub fn end_wait(
        &mut self,
        serial: u64,
        account: &Account,
        ending: Ending,
        now: Instant,
        obstacles: &mut Obstacles,
    ) {
        let began = self.waiting.remove(&serial).map(|(_, began)| began);
        let (key, latency) = (account.hash_or_number(), began.map(|began| now - began));
        let (answer, is_abandoned) = match ending {
            Ending::Answered { has_failed } => (Some(has_failed), false),
            Ending::Abandoned => (None, true),
            Ending::Dropped => (None, self.has_answers),
            Ending::Excused => (None, false),
        };
        self.has_answers |= answer.is_some();
        self.outcomes.add(key, latency.unwrap_or_default(), answer);
        let is_timeout = is_abandoned && self.counts.is_timeout(latency.unwrap_or_default());
        let Some(has_failed) = answer.or(is_timeout.then_some(true)) else {
            return self.counts.add(None, false);
        };
        self.counts.add(latency, has_failed);
        if has_failed {
            let detail = if is_timeout {
                "clients give up before the service responds"
            } else {
                "the service fails every request"
            };
            obstacles.on_request_failed(&account.shard, key, began.unwrap_or(now), now, detail);
        } else {
            obstacles.on_request_served(&account.shard, key, now);
        }
    }

    pub fn review_backlog(&self, obstacles: &mut Obstacles, now: Instant) {
        obstacles.review_backlog(self.waiting.values().copied(), self.counts.slowest_success(), now);
    }

    pub fn open_stream(&mut self, serial: u64, account: Account) {
        self.waiting.remove(&serial);
        self.streams.insert(serial, account);
    }

    pub fn close_stream(&mut self, serial: u64) {
        self.streams.remove(&serial);
    }

    /// Returns the open streams, and the whole seconds that no earlier call has returned.
    pub fn streams(&mut self, now: Instant) -> (Vec<Account>, u64) {
        let until = self.streams_counted_until.get_or_insert(now);
        let seconds = (now - *until).as_secs();
        *until += Duration::from_secs(seconds);
        (self.streams.values().cloned().collect(), seconds)
    }

    /// Adds the counts. Once the program has begun any work, it also adds the telemetry that the program has not set.
    pub fn fill(&mut self, request: &mut HeartbeatRequest, now: Instant) {
        request.requests = self.counts.report(now);
        if self.begun == 0 {
            return;
        }
        let figures = self.outcomes.sample(now, self.waiting.values().copied());
        let named = std::iter::zip(["errors_permille", "latency_p99_us"], figures.into_iter().flatten());
        for (name, value) in named.chain([("backlog", self.waiting.len() as u64)]) {
            if request.telemetry.len() < TELEMETRY_MAX {
                request.telemetry.entry(name.to_owned()).or_insert(value);
            }
        }
    }
}
