//! A peer's unanswered requests and open streams.

use std::{collections::BTreeMap, time::Duration};

use proto::v1::HeartbeatRequest;
use tokio::time::Instant;

use super::outcomes::Outcomes;
use crate::peer::ShardKey;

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

/// The open work, by serial number.
#[derive(Default)]
pub(in crate::peer) struct Ledger {
    begun: u64,
    waiting: BTreeMap<u64, (u64, Instant)>,
    streams: BTreeMap<u64, Account>,
    streams_counted_until: Option<Instant>,
    outcomes: Outcomes,
}

impl Ledger {
    /// Adds a request, and returns its serial number.
    pub fn begin(&mut self, account: &Account, now: Instant) -> u64 {
        self.begun += 1;
        self.waiting.insert(self.begun, (account.hash_or_number(), now));
        self.begun
    }

    /// Ends a request's wait. `has_failed` is `None` if it got no response.
    pub fn end_wait(&mut self, serial: u64, account: &Account, has_failed: Option<bool>, now: Instant) {
        let waiting = self.waiting.remove(&serial);
        let latency = waiting.map_or(Duration::ZERO, |(_, began)| now - began);
        self.outcomes.add(account.hash_or_number(), latency, has_failed);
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

    /// Adds the telemetry that the program has not set itself, once it has begun any work.
    pub fn fill(&mut self, request: &mut HeartbeatRequest, now: Instant) {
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
