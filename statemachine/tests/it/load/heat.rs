//! The history of load over key hashes.

use meshkit_statemachine::{
    NamespaceId, Stamp,
    load::{HEAT_NAMESPACES_MAX, Heat, HeatMarkKind},
    presence::{HotShard, RangeLoad},
    record::HashRange,
};

use super::{BEAT_MS, Leader, ranges::WIDTH};
use crate::{
    elastic,
    shards::{orders, shard_id},
};

/// Sends these loads for a time, and lets the history observe each heartbeat.
fn run(leader: &mut Leader, heat: &mut Heat, loads: &[u64], length_ms: u64) {
    for _ in 0..length_ms / BEAT_MS {
        let recent = leader.report(loads).recent;
        let now = Stamp {
            mesh_time_ms: leader.world.now_ms,
            wall_ms: leader.world.now_ms,
        };
        heat.observe(leader.mesh(), &recent, &leader.heard, now);
    }
}

#[test]
fn fixed_namespace_has_columns_at_once_and_keeps_one_hour() {
    let (mut leader, mut heat) = (Leader::owning(&[2, 2]), Heat::default());
    leader.next[0].hottest = vec![HotShard {
        id: shard_id(1),
        load: 6_400,
    }];
    run(&mut leader, &mut heat, &[7_040, 1_280], BEAT_MS);
    let map = heat.map(&orders());
    assert_eq!((map.columns.len(), map.interval_ms), (1, 3_750));
    assert_eq!(
        map.columns[0].1,
        [[10_000; 64], [100_000; 64], [10_000; 64], [10_000; 64]].concat()
    );

    leader.move_shard(3, 0);
    run(&mut leader, &mut heat, &[7_680, 640], 59 * 60_000);
    let map = heat.map(&orders());
    assert_eq!((map.marks.len(), map.marks[0].kind), (1, HeatMarkKind::Move));
    assert_eq!(Some(map.marks[0].range), HashRange::of_fixed(3, 4));

    run(&mut leader, &mut heat, &[7_680, 640], 10 * 60_000);
    let map = heat.map(&orders());
    assert_eq!((map.columns.len(), map.interval_ms, map.marks.len()), (120, 30_000, 0));
    assert_eq!(map.columns[1].0 - map.columns[0].0, 30_000);
    assert_eq!(map.columns[0].1[64], 100_000);
}

#[test]
fn elastic_namespace_shows_splits_merges_and_the_load_of_readers() {
    let (mut leader, mut heat) = (Leader::elastic(2), Heat::default());
    run(&mut leader, &mut heat, &[0, 0], 5_000);
    assert_eq!(heat.map(&orders()).columns, []);

    leader.split(0, &[5, 6]);
    leader.run(elastic::merge(&leader.world, 2, 3));
    run(&mut leader, &mut heat, &[0, 0], BEAT_MS);
    leader.run(elastic::set_readers(&leader.world, 17, &[1]));
    for peer in 0..2 {
        leader.next[peer].range_loads = vec![RangeLoad {
            read_load: 500,
            ..leader.entry(17, 500)
        }];
    }
    run(&mut leader, &mut heat, &[500, 500], 5_000);
    let map = heat.map(&orders());
    let marks = map
        .marks
        .iter()
        .map(|mark| (mark.kind, mark.range.first, mark.range.last));
    let expected = [
        (HeatMarkKind::Split, 0, WIDTH - 1),
        (HeatMarkKind::Merge, 2 * WIDTH, 4 * WIDTH - 1),
        (HeatMarkKind::Readers, 5, 5),
    ];
    assert_eq!(Vec::from_iter(marks), expected);
    assert_eq!(map.columns.last().unwrap().1[..2], [1_000_000, 0]);
}

#[test]
fn only_64_namespaces_have_a_history_and_a_request_starts_one() {
    let (mut leader, mut heat) = (Leader::owning(&[1]), Heat::default());
    for number in 0..HEAT_NAMESPACES_MAX {
        leader.create(&format!("n{number:02}"), &[1], |_| {});
    }
    let id = |name: &str| NamespaceId::new(name).unwrap();
    run(&mut leader, &mut heat, &[1_000], 5_000);
    assert!(!heat.map(&id("n00")).columns.is_empty());
    assert!(heat.map(&orders()).columns.is_empty());

    run(&mut leader, &mut heat, &[1_000], 5_000);
    let has_columns = ["orders", "n00", "n02", "n01"].map(|name| !heat.map(&id(name)).columns.is_empty());
    assert_eq!(has_columns, [true, true, true, false]);
}

#[test]
fn shard_with_half_of_25_requests_a_second_has_half_of_the_heat() {
    let (mut leader, mut heat) = (Leader::elastic(1), Heat::default());
    // Each of the other shards has less than 1, which its owner rounds down.
    let entries = (0..16).map(|shard| leader.entry(shard, if shard == 0 { 12 } else { 0 }));
    leader.next[0].range_loads = Vec::from_iter(entries);
    run(&mut leader, &mut heat, &[25], 10_000);
    let (_, cells) = heat.map(&orders()).columns.pop().unwrap();
    let [hot, all] = [&cells[..16], &cells].map(|cells| cells.iter().sum::<u64>());
    assert!(
        hot.abs_diff(12_500) < 500 && all.abs_diff(25_000) < 200,
        "{hot} of {all}"
    );
}
