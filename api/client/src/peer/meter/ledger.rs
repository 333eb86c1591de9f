//! A peer's unanswered requests and open streams.

use std::{collections::BTreeMap, time::Duration};

use proto::v1::HeartbeatRequest;
use tokio::time::Instant;

use super::{
    counts::{Counts, RequestEnd},
    outcomes::Outcomes,
};
use crate::peer::{ShardKey, obstacles::Obstacles};

/// The leader rejects a heartbeat with more telemetry figures.
const TELEMETRY_MAX: usize = 32;
/// A client that leaves sooner is counted, but does not prove that its key is unserved. Otherwise any client could make
/// the mesh record an outage.
const HANGING_MIN: Duration = Duration::from_millis(500);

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
        let key = account.hash_or_number();
        // A stream does not wait, so it has no latency.
        let latency = self.waiting.remove(&serial).map(|(_, began)| now - began);
        let waited = latency.unwrap_or_default();
        let answer = match ending {
            Ending::Answered { has_failed } => Some(has_failed),
            Ending::Abandoned | Ending::Dropped | Ending::Excused => None,
        };
        self.has_answers |= answer.is_some();
        self.outcomes.add(key, waited, answer);

        let end = match ending {
            Ending::Answered { has_failed } => RequestEnd::of_answer(has_failed),
            Ending::Dropped if !self.has_answers => return self.counts.add(RequestEnd::Answered, None),
            Ending::Abandoned | Ending::Dropped if latency.is_some() => RequestEnd::Abandoned,
            // A cancelled stream and a broken upload are neither successes nor failures.
            Ending::Abandoned | Ending::Dropped | Ending::Excused => return,
        };
        self.counts.add(end, latency);

        let detail = match end {
            RequestEnd::Answered => return obstacles.on_request_served(&account.shard, key, now),
            RequestEnd::Abandoned if waited <= HANGING_MIN => return,
            RequestEnd::Abandoned => "clients give up before the service responds",
            _ => "the service fails every request",
        };
        obstacles.on_request_failed(&account.shard, key, now - waited, now, detail);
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
