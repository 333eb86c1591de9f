//! Load by range: octiles, hot keys, and the bounds of a report.

use prost::Message as _;
use proto::v1::{HeartbeatRequest, RangeLoad};
use tokio::time::Instant;

use super::*;
use crate::{
    peer::{Shard, meter::Meters},
    rng::scramble,
    shards::HashRange,
};

const HOT: u64 = 0x1234_5678_9abc_def0;

struct Metered {
    meters: Meters,
    now: Instant,
}

impl Metered {
    /// Starts shards, and sends the heartbeat that gives them their lanes.
    fn new(keys: impl IntoIterator<Item = ShardKey>) -> Self {
        let (mut meters, now) = (Meters::default(), Instant::now());
        for key in keys {
            meters.start(&Shard::elastic(key.clone(), HashRange::ALL), false, now);
            meters.record(&key, 0, None, false);
        }
        let mut metered = Self { meters, now };
        metered.beat_after(0);
        metered
    }

    fn beat_after(&mut self, seconds: u64) -> HeartbeatRequest {
        let mut request = HeartbeatRequest::default();
        self.now += s(seconds);
        self.meters.fill(&mut request, self.now, |_| u64::MAX);
        request
    }
}

fn octiles(load: &RangeLoad) -> Vec<u64> {
    load.octiles
        .as_chunks()
        .0
        .iter()
        .copied()
        .map(u64::from_be_bytes)
        .collect()
}

fn hot_key(load: &RangeLoad) -> Option<u64> {
    octiles(load)
        .windows(2)
        .find(|pair| pair[0] == pair[1])
        .map(|pair| pair[0])
}

#[test]
fn key_with_30_percent_of_the_cost_shows_in_equal_octiles_and_one_with_5_does_not() {
    // The hot key comes at a regular interval, which a sample at a fixed stride could miss.
    for (every, cost, expected) in [(20, 1, None), (3, 1, Some(HOT)), (16, 7, Some(HOT))] {
        let mut metered = Metered::new([key()]);
        let mut hits = 0;
        for report in 0..100 {
            for request in 0..2_000 {
                let (hash, cost) = match request % every {
                    0 => (HOT, cost),
                    _ => (scramble(report * 2_000 + request), 1),
                };
                metered.meters.record(&key(), cost, Some(hash), false);
            }
            hits += usize::from(hot_key(&metered.beat_after(5).range_loads[0]) == expected);
        }
        assert!(hits >= 97, "{hits} of 100 at every {every}");
    }
}

#[test]
fn very_hot_shard_leaves_the_octiles_and_loads_of_the_others_accurate() {
    let mut metered = Metered::new((0..2).map(key_of));
    for request in 0..200_000 {
        metered.meters.record(&key_of(0), 100, Some(HOT), true);
        if request % 100 == 0 {
            metered.meters.record(&key_of(1), 1, Some(scramble(request)), false);
        }
    }
    let loads = metered.beat_after(5).range_loads;
    assert_eq!((loads[0].read_load, hot_key(&loads[0])), (4_000_000, Some(HOT)));
    assert_eq!(
        (loads[1].load, loads[1].read_load, octiles(&loads[1]).len()),
        (400, 0, 7)
    );
    for (eighths, octile) in (1..).zip(octiles(&loads[1])) {
        assert!(octile.abs_diff(eighths << 61) < 1 << 61, "{octile:016x} at {eighths}/8");
    }
}

#[test]
fn few_requests_give_no_octiles_and_a_report_forgets_earlier_keys() {
    let mut metered = Metered::new([key()]);
    for (requests, hash, expected) in [(100, 1, Some(1)), (5, 2, None), (100, 3, Some(3))] {
        (0..requests).for_each(|_| metered.meters.record(&key(), 1, Some(hash), false));
        assert_eq!(
            octiles(&metered.beat_after(5).range_loads[0]).first().copied(),
            expected
        );
    }
}

#[test]
fn ranges_are_reported_every_five_seconds_with_octiles_for_the_16_heaviest_in_under_4_kib() {
    for (name, listed) in [("demo".to_owned(), 64..=64), ("n".repeat(63), 16..=63)] {
        let key_of = |shard| ShardKey {
            namespace: name.as_str().into(),
            shard,
        };
        let mut metered = Metered::new((0..200).map(key_of));
        let mut reports = Vec::new();
        for _ in 0..10 {
            for (shard, request) in (0..200).flat_map(|shard| (0..40).map(move |request| (shard, request))) {
                let cost = u64::from(shard) << 30;
                metered
                    .meters
                    .record(&key_of(shard), cost, Some(scramble(request)), true);
            }
            reports.push(metered.beat_after(1).range_loads);
        }
        let due = reports.iter().enumerate().filter(|(_, loads)| !loads.is_empty());
        assert_eq!(Vec::from_iter(due.map(|(second, _)| second + 1)), [5, 10]);
        let range_loads = reports.pop().unwrap();
        assert!(listed.contains(&range_loads.len()));
        for (place, load) in (0..).zip(&range_loads) {
            assert_eq!((load.shard, load.octiles.is_empty()), (199 - place, place >= 16));
        }
        let request = HeartbeatRequest {
            range_loads,
            ..HeartbeatRequest::default()
        };
        assert!(request.encoded_len() < 4_096);
    }
}

#[test]
fn owner_of_an_elastic_shard_reports_before_its_first_cost() {
    let request = Metered::new([key()]).beat_after(5);
    assert_eq!((request.load, request.capacity), (0, 1_000_000));
    assert_eq!(request.range_loads.len(), 1);
}

#[test]
fn readers_load_counts_in_the_total_and_by_range_but_not_among_the_hottest() {
    let mut metered = Metered::new([key()]);
    let read = Shard::elastic(key_of(1), HashRange::ALL);
    metered.meters.start(&read, true, metered.now);
    metered.meters.record(&read.key, 500, Some(HOT), true);
    let request = metered.beat_after(5);
    assert_eq!((request.load, request.hottest.len()), (100, 0));
    assert_eq!(
        (request.range_loads[0].shard, request.range_loads[0].read_load),
        (1, 100)
    );
}
