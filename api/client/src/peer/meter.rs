//! Converts the costs that a program records into the load figures of a heartbeat.

use std::{
    cmp::Reverse,
    collections::BTreeMap,
    sync::atomic::{AtomicBool, AtomicU64, Ordering},
    time::Duration,
};

use parking_lot::Mutex;
use proto::v1::{HeartbeatRequest, HotShard};
use statemachine_rules::{CAPACITY_DEFAULT, HOTTEST_MAX};
use tokio::time::Instant;

use super::ShardKey;

/// The largest figure that the leader accepts. It rejects a heartbeat with a larger one, so the peer would lose its
/// lease.
const FIGURE_MAX: u64 = (1 << 53) - 1;
/// A rate covers the current period and the one before. A period ends with the first heartbeat after this time.
const PERIOD: Duration = Duration::from_secs(3);
/// The shortest time that a cost is spread over, so that a shard's first request does not look like a spike.
const SPAN_MIN: Duration = Duration::from_millis(250);

/// Cost counters for the shards that are being served.
#[derive(Default)]
pub(super) struct Meters {
    shards: BTreeMap<ShardKey, Meter>,
    /// True once the program has recorded a cost.
    used: AtomicBool,
}

struct Meter {
    /// The cost since the last heartbeat.
    pending: AtomicU64,
    /// The previous and the current period. Only heartbeats lock them.
    periods: Mutex<[Period; 2]>,
}

#[derive(Clone, Copy)]
struct Period {
    start: Instant,
    cost: u64,
}

impl Meter {
    /// Returns the recent cost per second in thousandths, so that many light shards still add up.
    fn sample(&self, now: Instant) -> u128 {
        let [previous, current] = &mut *self.periods.lock();
        current.cost = current.cost.saturating_add(self.pending.swap(0, Ordering::Relaxed));
        if now.duration_since(current.start) >= PERIOD {
            *previous = std::mem::replace(current, Period { start: now, cost: 0 });
        }
        let cost = u128::from(previous.cost) + u128::from(current.cost);
        let rate = cost * 1_000_000 / now.duration_since(previous.start).max(SPAN_MIN).as_millis();
        rate.min(u128::from(FIGURE_MAX) * 1_000)
    }
}

impl Meters {
    pub(super) fn start(&mut self, shard: &ShardKey, now: Instant) {
        let meter = Meter {
            pending: AtomicU64::new(0),
            periods: Mutex::new([Period { start: now, cost: 0 }; 2]),
        };
        self.shards.insert(shard.clone(), meter);
    }

    pub(super) fn stop(&mut self, shard: &ShardKey) {
        self.shards.remove(shard);
    }

    pub(super) fn record(&self, shard: &ShardKey, cost: u64) {
        if !self.used.load(Ordering::Relaxed) {
            self.used.store(true, Ordering::Relaxed);
        }
        if let Some(Meter { pending, .. }) = self.shards.get(shard)
            && pending.fetch_add(cost, Ordering::Relaxed).checked_add(cost).is_none()
        {
            pending.store(u64::MAX, Ordering::Relaxed);
        }
    }

    /// Sets `hottest`, and also `load` and `capacity` if they are 0. Changes nothing until a cost has been recorded.
    pub(super) fn fill(&self, request: &mut HeartbeatRequest, now: Instant) {
        // Idle shards are sampled too: their periods must advance.
        let rates = self.shards.iter().map(|(shard, meter)| (shard, meter.sample(now)));
        let mut rates: Vec<_> = rates.filter(|(_, rate)| *rate > 0).collect();
        if !self.used.load(Ordering::Relaxed) {
            return;
        }
        let total: u128 = rates.iter().map(|(_, rate)| rate).sum();
        if request.capacity == 0 {
            request.capacity = CAPACITY_DEFAULT;
        }
        if request.load == 0 {
            request.load = clamp_figure(total.div_ceil(1_000));
        }
        rates.sort_by_key(|(_, rate)| Reverse(*rate));
        let hottest = rates.into_iter().take(HOTTEST_MAX).map(|(shard, rate)| HotShard {
            namespace: shard.namespace.to_string(),
            shard: shard.shard,
            load: clamp_figure(rate * u128::from(request.load) / total),
        });
        request.hottest = hottest.filter(|hot| hot.load > 0).collect();
    }
}

fn clamp_figure(value: u128) -> u64 {
    u64::try_from(value).unwrap_or(u64::MAX).min(FIGURE_MAX)
}
