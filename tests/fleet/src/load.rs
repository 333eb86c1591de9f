//! The simulated load of a fleet. It belongs to shards, so it follows a shard to its next owner.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use api_client::peer::{Report, Serving, ShardKey};
use node::LoadPattern;
use parking_lot::{Mutex, RwLock};
use tokio::time::Instant;

/// The cost of an ordinary shard, per second.
const RATE: u64 = 1_000;
/// The cost of a heavy shard, per second. It puts one of six peers at 200 % of its share.
const HEAVY_RATE: u64 = 2_500;
/// The time for which [`LoadPattern::Shifting`] keeps the same shards heavy.
const SHIFT_INTERVAL: Duration = Duration::from_secs(120);
/// Every peer's capacity, in cost per second.
const CAPACITY: u64 = 1_000_000;
/// Every peer's capacity in shards, if the fleet simulates no load.
const CAPACITY_SHARDS: u64 = 1_000;

/// The cost per second of every shard. All peers of a fleet share it.
pub struct Traffic {
    peers: Vec<Arc<str>>,
    /// The rate of shard 0 under [`LoadPattern::Zipf`].
    zipf_top: u64,
    phase: RwLock<Phase>,
}

struct Phase {
    pattern: Option<LoadPattern>,
    since: Instant,
    /// Each shard's first owner since the pattern was set.
    first_owners: BTreeMap<ShardKey, Arc<str>>,
}

impl Traffic {
    /// Creates the traffic of these peers. Without a pattern, a peer reports its number of shards as its load.
    pub fn new(pattern: Option<LoadPattern>, peers: Vec<Arc<str>>, shards: u32) -> Self {
        const SCALE: u64 = 1_000_000_000;
        let harmonic: u64 = (1..=u64::from(shards)).map(|rank| SCALE / rank).sum();
        Self {
            peers,
            zipf_top: RATE * u64::from(shards) * SCALE / harmonic.max(1),
            phase: RwLock::new(Phase {
                pattern,
                since: Instant::now(),
                first_owners: BTreeMap::new(),
            }),
        }
    }

    /// Starts another pattern from the current owners.
    pub fn set(&self, pattern: LoadPattern, owners: BTreeMap<ShardKey, Arc<str>>) {
        *self.phase.write() = Phase {
            pattern: Some(pattern),
            since: Instant::now(),
            first_owners: owners,
        };
    }

    /// Returns the cost per second of each peer that serves a shard.
    pub fn by_peer(&self, owners: BTreeMap<ShardKey, Arc<str>>) -> BTreeMap<Arc<str>, u64> {
        let (mut loads, now) = (BTreeMap::new(), Instant::now());
        for (shard, owner) in owners {
            *loads.entry(owner).or_default() += self.rate(&shard, now).unwrap_or_default();
        }
        loads
    }

    fn record_owner(&self, shard: &ShardKey, peer: &Arc<str>) {
        self.phase
            .write()
            .first_owners
            .entry(shard.clone())
            .or_insert_with(|| Arc::clone(peer));
    }

    /// Returns a shard's cost per second; `None` if the fleet simulates no load.
    fn rate(&self, shard: &ShardKey, now: Instant) -> Option<u64> {
        let phase = self.phase.read();
        let shifts = match phase.pattern? {
            LoadPattern::Steady => return Some(RATE),
            LoadPattern::Zipf => return Some(self.zipf_top / (u64::from(shard.shard) + 1)),
            LoadPattern::HotPeer => 0,
            LoadPattern::Shifting => now.duration_since(phase.since).as_secs() / SHIFT_INTERVAL.as_secs(),
        };
        let hot = &self.peers[usize::try_from(shifts).ok()?.checked_rem(self.peers.len())?];
        Some(if phase.first_owners.get(shard) == Some(hot) {
            HEAVY_RATE
        } else {
            RATE
        })
    }
}

/// Records the traffic of one peer's shards with [`Serving::record`].
///
/// It records once per heartbeat, so thousands of peers need no timers and report exact rates on a busy machine.
pub(super) struct Recorder {
    traffic: Arc<Traffic>,
    /// The time up to which each served shard's cost is recorded.
    recorded_until: Mutex<BTreeMap<ShardKey, Instant>>,
}

impl Recorder {
    pub(super) fn new(traffic: Arc<Traffic>) -> Self {
        Self {
            traffic,
            recorded_until: Mutex::default(),
        }
    }

    pub(super) fn start(&self, shard: &ShardKey, peer: &Arc<str>) {
        self.traffic.record_owner(shard, peer);
        self.recorded_until.lock().insert(shard.clone(), Instant::now());
    }

    pub(super) fn stop(&self, shard: &ShardKey) {
        self.recorded_until.lock().remove(shard);
    }

    /// Records the cost since the last call, and returns the report for a heartbeat. The SDK adds the recorded load.
    pub(super) fn report(&self, serving: &Serving) -> Report {
        let now = Instant::now();
        for (shard, until) in &mut *self.recorded_until.lock() {
            let elapsed = now.duration_since(std::mem::replace(until, now));
            if let Some(rate) = self.traffic.rate(shard, now) {
                let cost = (u128::from(rate) * elapsed.as_micros() + 500_000) / 1_000_000;
                serving.record(shard, u64::try_from(cost).unwrap_or(u64::MAX));
            }
        }
        let (capacity, load) = match self.traffic.phase.read().pattern {
            Some(_) => (CAPACITY, 0),
            None => (CAPACITY_SHARDS, serving.tokens().len() as u64),
        };
        Report {
            capacity,
            load,
            ..Report::default()
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn key(shard: u32) -> ShardKey {
        ShardKey {
            namespace: "demo".into(),
            shard,
        }
    }

    /// Returns the traffic of four shards, which `a` and `b` own in turn.
    fn traffic(pattern: LoadPattern) -> Traffic {
        let traffic = Traffic::new(Some(pattern), vec!["a".into(), "b".into()], 4);
        for (shard, peer) in (0..4).zip(traffic.peers.iter().cycle()) {
            traffic.record_owner(&key(shard), peer);
        }
        traffic
    }

    fn rates(traffic: &Traffic, after: Duration) -> [u64; 4] {
        let now = traffic.phase.read().since + after;
        [0, 1, 2, 3].map(|shard| traffic.rate(&key(shard), now).unwrap())
    }

    #[test]
    fn heavy_shards_stay_heavy_after_a_move_until_the_pattern_is_set_again() {
        let traffic = traffic(LoadPattern::HotPeer);
        traffic.record_owner(&key(0), &"b".into());
        traffic.record_owner(&key(1), &"a".into());
        assert_eq!(rates(&traffic, SHIFT_INTERVAL), [2_500, 1_000, 2_500, 1_000]);
        traffic.set(
            LoadPattern::HotPeer,
            [(key(0), "b".into()), (key(1), "a".into())].into(),
        );
        assert_eq!(rates(&traffic, Duration::ZERO), [1_000, 2_500, 1_000, 1_000]);
    }

    #[test]
    fn shifting_load_visits_the_peers_in_turn() {
        let traffic = traffic(LoadPattern::Shifting);
        assert_eq!(rates(&traffic, SHIFT_INTERVAL / 2), [2_500, 1_000, 2_500, 1_000]);
        assert_eq!(rates(&traffic, SHIFT_INTERVAL), [1_000, 2_500, 1_000, 2_500]);
        assert_eq!(rates(&traffic, SHIFT_INTERVAL * 2), [2_500, 1_000, 2_500, 1_000]);
    }

    #[test]
    fn zipf_load_falls_with_rank_and_has_the_total_of_steady_load() {
        assert_eq!(
            rates(&traffic(LoadPattern::Zipf), Duration::ZERO),
            [1_920, 960, 640, 480]
        );
        assert_eq!(rates(&traffic(LoadPattern::Steady), Duration::ZERO), [1_000; 4]);
    }
}
