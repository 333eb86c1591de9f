//! Load figures from recorded costs.

use proto::v1::HeartbeatRequest;
use tokio::time::Instant;

use super::*;
use crate::peer::{Shard, meter::Meters};

fn fixed(shard: u32) -> Shard {
    Shard::fixed(key_of(shard), 100)
}

fn meters(shards: u32) -> (Meters, Instant) {
    let (mut meters, start) = (Meters::default(), Instant::now());
    (0..shards).for_each(|shard| meters.start(&fixed(shard), false, start));
    (meters, start)
}

fn beat(meters: &Meters, now: Instant) -> HeartbeatRequest {
    let mut request = HeartbeatRequest::default();
    meters.fill(&mut request, now, |_| 1);
    request
}

fn hottest(request: &HeartbeatRequest) -> Vec<(u32, u64)> {
    request.hottest.iter().map(|hot| (hot.shard, hot.load)).collect()
}

#[test]
fn load_is_the_cost_per_second_and_hottest_names_the_16_heaviest_shards() {
    let (meters, start) = meters(20);
    (0..20).for_each(|shard| meters.record(&key_of(shard), u64::from(shard) * 20, None, false));
    let request = beat(&meters, start + s(2));
    assert_eq!((request.load, request.capacity), (1_900, 1_000_000));
    let expected: Vec<_> = (4..20).rev().map(|shard| (shard, u64::from(shard) * 10)).collect();
    assert_eq!(hottest(&request), expected);
}

#[test]
fn rate_follows_a_step_within_six_seconds_at_any_heartbeat_interval() {
    for every_ms in [50, 250, 1_500, 6_000] {
        let (meters, mut now) = meters(1);
        for per_ms in [0, 1, 8, 0] {
            let loads: Vec<u64> = (0..6_000 / every_ms)
                .map(|_| {
                    meters.record(&key(), per_ms * every_ms, None, false);
                    now += Duration::from_millis(every_ms);
                    beat(&meters, now).load
                })
                .collect();
            assert_eq!(loads.last(), Some(&(per_ms * 1_000)), "every {every_ms} ms");
        }
    }
}

#[test]
fn a_peer_that_never_records_reports_no_load() {
    let (meters, start) = meters(3);
    assert_eq!(beat(&meters, start + s(1)), HeartbeatRequest::default());
}

#[test]
fn reported_load_and_capacity_win_and_hottest_is_scaled_to_them() {
    let (meters, start) = meters(2);
    meters.record(&key_of(0), 1_000, None, false);
    meters.record(&key_of(1), 3_000, None, false);
    let mut request = HeartbeatRequest::default();
    (request.load, request.capacity) = (80, 100);
    meters.fill(&mut request, start + s(1), |_| 1);
    assert_eq!((request.load, request.capacity), (80, 100));
    assert_eq!(hottest(&request), [(1, 60), (0, 20)]);
}

#[test]
fn a_shard_counts_only_while_it_is_served() {
    let (mut meters, start) = meters(1);
    meters.record(&key_of(0), 500, None, false);
    meters.record(&key_of(1), 500, None, false);
    meters.stop(&key_of(0));
    meters.start(&fixed(1), false, start + s(1));
    meters.record(&key_of(1), 70, None, false);
    let request = beat(&meters, start + s(2));
    assert_eq!((request.load, hottest(&request)), (70, vec![(1, 70)]));
}

#[test]
fn light_shards_add_up_and_huge_costs_stay_within_the_leaders_limit() {
    let (meters, start) = meters(100);
    (0..100).for_each(|shard| meters.record(&key_of(shard), 1, None, false));
    assert_eq!(beat(&meters, start + s(2)).load, 50);
    (0..200).for_each(|shard| meters.record(&key_of(shard / 2), 1 << 63, None, false));
    assert_eq!(beat(&meters, start + s(2)).load, (1 << 53) - 1);
}

#[test]
fn load_keeps_its_level_during_a_pause_and_falls_afterwards() {
    let (meters, start) = meters(1);
    meters.record(&key(), 200, None, false);
    assert_eq!(beat(&meters, start + s(2)).load, 100);
    let pause = std::sync::Arc::clone(&meters.pause);
    assert!((3..=20).all(|second| beat(&meters, start + s(second)).load == 100));
    drop(pause);
    assert_eq!(beat(&meters, start + s(22)).load, 50);
}
