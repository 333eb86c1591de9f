//! Converts the costs that a program records into the load figures of a heartbeat.

pub(super) mod counts;
pub(super) mod lane;
pub(super) mod ledger;
mod outcomes;

use std::{
    cmp::Reverse,
    collections::BTreeMap,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering},
    },
    time::Duration,
};

use parking_lot::Mutex;
use prost::Message as _;
use proto::v1::{HeartbeatRequest, HotShard, RangeLoad};
use statemachine_rules::{CAPACITY_DEFAULT, HOTTEST_MAX, RANGE_LOADS_INTERVAL_MS, RANGE_LOADS_MAX, RANGE_OCTILES_MAX};
use tokio::time::Instant;

use self::lane::Lane;
use super::{Shard, ShardKey};

/// The largest figure that the leader accepts. It rejects a heartbeat with a larger one, so the peer would lose its
/// lease.
const FIGURE_MAX: u64 = (1 << 53) - 1;
/// A rate covers the current period and the one before. A period ends with the first heartbeat after this time.
const PERIOD: Duration = Duration::from_secs(3);
/// The shortest time that a cost is spread over, so that a shard's first request does not look like a spike.
const SPAN_MIN: Duration = Duration::from_millis(250);
/// The most bytes that `range_loads` adds to a heartbeat.
const RANGE_LOADS_BYTES_MAX: usize = 4_096;
/// The most bytes that the tag and the length of one entry take.
const ENTRY_HEADER_BYTES: usize = 3;
const NO_LANE: usize = usize::MAX;

/// Cost counters for the shards that are being served.
#[derive(Default)]
pub(super) struct Meters {
    shards: BTreeMap<ShardKey, Meter>,
    /// True once the program has recorded a cost.
    used: AtomicBool,
    /// The samples of the heaviest elastic shards. Each has its own lane, so a hot shard cannot crowd out the others.
    lanes: Vec<Lane>,
    ranges_reported_at: Mutex<Option<Instant>>,
    sampled_at: Mutex<Option<Instant>>,
    /// While this has a clone, no time passes for the rates.
    pub(super) pause: Arc<()>,
}

struct Meter {
    load: Rate,
    /// The part of `load` that comes from reads; `None` for a fixed shard.
    reads: Option<Rate>,
    is_reader: bool,
    lane: AtomicUsize,
}

/// A shard's recent cost per second, in thousandths.
struct Reading<'a> {
    shard: &'a ShardKey,
    meter: &'a Meter,
    load: u128,
    reads: Option<u128>,
}

struct Rate {
    /// The cost since the last heartbeat.
    pending: AtomicU64,
    /// The open streams that were counted for the next heartbeat.
    streams: AtomicU64,
    /// The previous and the current period. Only heartbeats lock them.
    periods: Mutex<[Period; 2]>,
}

#[derive(Clone, Copy)]
struct Period {
    start: Instant,
    cost: u64,
}

impl Rate {
    fn new(now: Instant) -> Self {
        Self {
            pending: AtomicU64::new(0),
            streams: AtomicU64::new(0),
            periods: Mutex::new([Period { start: now, cost: 0 }; 2]),
        }
    }

    fn add(&self, cost: u64) {
        if self
            .pending
            .fetch_add(cost, Ordering::Relaxed)
            .checked_add(cost)
            .is_none()
        {
            self.pending.store(u64::MAX, Ordering::Relaxed);
        }
    }

    /// Returns the recent cost per second in thousandths, so that many light shards still add up.
    /// The time `paused` does not count.
    fn sample(&self, now: Instant, paused: Duration) -> u128 {
        let [previous, current] = &mut *self.periods.lock();
        [previous.start, current.start] = [previous.start, current.start].map(|start| now.min(start + paused));
        current.cost = current.cost.saturating_add(self.pending.swap(0, Ordering::Relaxed));
        if now.duration_since(current.start) >= PERIOD {
            *previous = std::mem::replace(current, Period { start: now, cost: 0 });
        }
        let cost = u128::from(previous.cost) + u128::from(current.cost);
        let rate = cost * 1_000_000 / now.duration_since(previous.start).max(SPAN_MIN).as_millis();
        let streams = u128::from(self.streams.swap(0, Ordering::Relaxed));
        (rate + streams * 1_000).min(u128::from(FIGURE_MAX) * 1_000)
    }
}

impl Meters {
    pub(super) fn start(&mut self, shard: &Shard, is_reader: bool, now: Instant) {
        if shard.is_elastic() {
            self.lanes.resize_with(RANGE_OCTILES_MAX, Lane::new);
        }
        let meter = Meter {
            load: Rate::new(now),
            reads: shard.is_elastic().then(|| Rate::new(now)),
            is_reader,
            lane: AtomicUsize::new(NO_LANE),
        };
        self.shards.insert(shard.key.clone(), meter);
    }

    pub(super) fn stop(&mut self, shard: &ShardKey) {
        self.shards.remove(shard);
    }

    pub(super) fn record(&self, shard: &ShardKey, cost: u64, hash: Option<u64>, is_read: bool) {
        if !self.used.load(Ordering::Relaxed) {
            self.used.store(true, Ordering::Relaxed);
        }
        let Some(meter) = self.shards.get(shard) else {
            return;
        };
        meter.load.add(cost);
        if let Some(reads) = meter.reads.as_ref().filter(|_| is_read) {
            reads.add(cost);
        }
        if let Some((lane, hash)) = self.lane_of(meter).zip(hash) {
            lane.record(hash, cost);
        }
    }

    /// Adds an open stream to the next heartbeat as a load of 1. It has been open for `seconds` since the last one.
    pub(super) fn count_stream(&self, shard: &ShardKey, seconds: u64, hash: Option<u64>, is_read: bool) {
        let Some(meter) = self.shards.get(shard) else {
            return;
        };
        for rate in meter.reads.iter().filter(|_| is_read).chain([&meter.load]) {
            rate.streams.fetch_add(1, Ordering::Relaxed);
        }
        if let Some((lane, hash)) = self.lane_of(meter).zip(hash) {
            lane.record(hash, seconds);
        }
    }

    /// Sets `hottest` and `range_loads`, and also `load` and `capacity` if they are 0.
    ///
    /// Before the first cost, only the server of an elastic shard reports: while an owner does not, no key gets readers.
    pub(super) fn fill(&self, request: &mut HeartbeatRequest, now: Instant, epoch_of: impl Fn(&ShardKey) -> u64) {
        let paused_since = self
            .sampled_at
            .lock()
            .replace(now)
            .filter(|_| Arc::strong_count(&self.pause) > 1);
        let paused = paused_since.map_or(Duration::ZERO, |since| now - since);
        // Idle shards are sampled too: their periods must advance.
        let readings = self.shards.iter().map(|(shard, meter)| Reading {
            shard,
            meter,
            load: meter.load.sample(now, paused),
            reads: meter.reads.as_ref().map(|reads| reads.sample(now, paused)),
        });
        // Idle elastic shards are listed, because the leader takes an unlisted one for as heavy as the lightest listed one.
        let mut readings: Vec<_> = readings.filter(|one| one.load > 0 || one.reads.is_some()).collect();
        if !self.used.load(Ordering::Relaxed) && (readings.is_empty() || request.load > 0) {
            return;
        }
        let total: u128 = readings.iter().map(|reading| reading.load).sum();
        if request.capacity == 0 {
            request.capacity = CAPACITY_DEFAULT;
        }
        if request.load == 0 {
            request.load = clamp_figure((total + 500) / 1_000).max(u64::from(total > 0));
        }
        let load = u128::from(request.load);
        let scale = |rate: u128| clamp_figure(rate * load / total.max(1));
        readings.sort_by_key(|reading| Reverse(reading.load));
        let owned = readings.iter().filter(|reading| !reading.meter.is_reader);
        let hottest = owned.take(HOTTEST_MAX).map(|reading| HotShard {
            namespace: reading.shard.namespace.to_string(),
            shard: reading.shard.shard,
            load: scale(reading.load),
        });
        request.hottest = hottest.filter(|hot| hot.load > 0).collect();
        readings.retain(|reading| reading.reads.is_some());
        self.assign_lanes(&readings);
        if !readings.is_empty() && self.begin_range_report(now) {
            request.range_loads = self.range_loads(&readings, scale, epoch_of);
            self.lanes.iter().for_each(Lane::reset);
        }
    }

    /// Returns true if a report of load by range is due, and counts it as sent.
    fn begin_range_report(&self, now: Instant) -> bool {
        let mut reported_at = self.ranges_reported_at.lock();
        let is_due = reported_at.is_none_or(|at| now >= at + Duration::from_millis(RANGE_LOADS_INTERVAL_MS));
        if is_due {
            *reported_at = Some(now);
        }
        is_due
    }

    fn range_loads(
        &self,
        heaviest_first: &[Reading<'_>],
        scale: impl Fn(u128) -> u64,
        epoch_of: impl Fn(&ShardKey) -> u64,
    ) -> Vec<RangeLoad> {
        let entries = heaviest_first.iter().take(RANGE_LOADS_MAX).map(|reading| RangeLoad {
            namespace: reading.shard.namespace.to_string(),
            shard: reading.shard.shard,
            epoch: epoch_of(reading.shard),
            load: scale(reading.load),
            read_load: scale(reading.reads.unwrap_or_default().min(reading.load)),
            octiles: self.lane_of(reading.meter).map(Lane::octiles).unwrap_or_default(),
        });
        let mut bytes = 0;
        let fits = |entry: &RangeLoad| {
            bytes += ENTRY_HEADER_BYTES + entry.encoded_len();
            bytes < RANGE_LOADS_BYTES_MAX
        };
        entries.take_while(fits).collect()
    }

    fn lane_of(&self, meter: &Meter) -> Option<&Lane> {
        self.lanes.get(meter.lane.load(Ordering::Relaxed))
    }

    /// Gives the lanes to the heaviest shards. A shard that stays among them keeps its samples.
    fn assign_lanes(&self, heaviest_first: &[Reading<'_>]) {
        let (heavy, light) = heaviest_first.split_at(self.lanes.len().min(heaviest_first.len()));
        for reading in light {
            reading.meter.lane.store(NO_LANE, Ordering::Relaxed);
        }
        let is_taken = |lane: &usize| heavy.iter().any(|one| one.meter.lane.load(Ordering::Relaxed) == *lane);
        let free = (0..self.lanes.len()).filter(|lane| !is_taken(lane));
        let waiting = heavy.iter().filter(|reading| self.lane_of(reading.meter).is_none());
        for (reading, lane) in waiting.zip(free) {
            self.lanes[lane].reset();
            reading.meter.lane.store(lane, Ordering::Relaxed);
        }
    }
}

fn clamp_figure(value: u128) -> u64 {
    u64::try_from(value).unwrap_or(u64::MAX).min(FIGURE_MAX)
}
