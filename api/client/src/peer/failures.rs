//! The shards for which the program's code fails, as heartbeats report them.

use std::{any::Any, collections::BTreeMap, time::Duration};

use proto::v1::{ShardFailure, shard_failure::Call};
use statemachine_rules::{FAILURE_CHARS_MAX, FAILURES_MAX};
use tokio::time::Instant;

use super::{Shard, ShardKey, obstacles::DELIVERY_GAP_MAX};

/// The time for which a leader hears of a failed preparation or stop. A failed start is reported for as long as it lasts.
const REPORTED_FOR: Duration = Duration::from_secs(5);

#[derive(Default)]
pub(super) struct Failures {
    all: BTreeMap<ShardKey, (Shard, Call, String, Instant)>,
    last_delivery: Option<Instant>,
}

impl Failures {
    pub(super) fn add(&mut self, shard: &Shard, call: Call, error: &str) {
        let error = error.chars().take(FAILURE_CHARS_MAX).collect();
        let failure = (shard.clone(), call, error, Instant::now());
        self.all.insert(shard.key.clone(), failure);
    }

    pub(super) fn remove(&mut self, shard: &ShardKey) {
        self.all.remove(shard);
    }

    pub(super) fn remove_stop(&mut self, shard: &ShardKey) {
        if let Some((_, Call::Stop, ..)) = self.all.get(shard) {
            self.remove(shard);
        }
    }

    /// Records that a leader has answered the heartbeat of the time `sent`. Failures do not age while none answers.
    pub(super) fn on_delivered(&mut self, sent: Instant) {
        let last = self.last_delivery.replace(sent).unwrap_or(sent);
        self.all.retain(|_, (_, call, _, at)| {
            *at += (sent - last.max(*at)).saturating_sub(DELIVERY_GAP_MAX);
            *call == Call::Start || sent < *at + REPORTED_FOR
        });
    }

    /// Returns the failures for a heartbeat, the latest first. Each is reported under the numbers that its keys have now.
    pub(super) fn report(&self, numbers_of: impl Fn(&Shard) -> Vec<u32>) -> Vec<ShardFailure> {
        let mut all = Vec::from_iter(self.all.values());
        all.sort_by_key(|(.., at)| std::cmp::Reverse(*at));
        let failures = all.into_iter().flat_map(|(shard, call, error, _)| {
            numbers_of(shard).into_iter().map(move |number| ShardFailure {
                namespace: shard.key.namespace.to_string(),
                shard: number,
                call: (*call).into(),
                error: error.clone(),
            })
        });
        failures.take(FAILURES_MAX).collect()
    }
}

/// The payload of [`fail_stop`].
struct StopFailure(String);

/// Ends a [`Duty::stop`](super::Duty::stop) whose work may still be running. It unwinds as a panic does, but prints nothing.
pub fn fail_stop(why: impl Into<String>) -> ! {
    std::panic::resume_unwind(Box::new(StopFailure(why.into())))
}

/// Returns `failed` or `panicked`, with the message if there is one.
pub(super) fn describe_panic(payload: &(dyn Any + Send)) -> String {
    if let Some(StopFailure(why)) = payload.downcast_ref() {
        return format!("failed: {why}");
    }
    let message = payload.downcast_ref::<String>().map(String::as_str);
    let message = message.or_else(|| payload.downcast_ref::<&str>().copied());
    message.map_or_else(|| "panicked".to_owned(), |message| format!("panicked: {message}"))
}
