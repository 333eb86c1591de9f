//! Estimates for elastic shards.

use meshkit_statemachine::{
    SetReaders,
    load::{Loads, MEAN_SHARD_POINTS},
    presence::{HeartbeatState, HotShard, RangeLoad, ReplicatedHealth, Report, Table, Terms},
};

use super::Leader;
use crate::{
    elastic,
    shards::{shard, shard_id},
    world::peer_id,
};

/// The width of each of the first 16 shards.
pub const WIDTH: u64 = 1 << 60;

impl Leader {
    /// Returns a mesh in which `p0` owns the 16 shards of an elastic namespace.
    pub fn elastic(peers: u8) -> Self {
        Self {
            next: vec![Report::default(); peers.into()],
            ..Self::of(elastic::running(peers), 0, |_, _| {})
        }
    }

    pub fn entry(&self, index: u32, load: u64) -> RangeLoad {
        RangeLoad {
            id: shard_id(index),
            epoch: shard(&self.world, index).epoch,
            load,
            read_load: 0,
            octiles: None,
        }
    }

    pub fn split(&mut self, index: u32, cuts: &[u64]) {
        self.run(elastic::split(&self.world, index, cuts));
    }

    fn index_at(&self, hash: u64) -> u32 {
        elastic::shard_at(&self.world, hash).id.index
    }

    /// Returns the load of the shards that hold these hashes, in the peers' unit.
    fn loads_at<const N: usize>(&self, loads: &Loads, hashes: [u64; N]) -> [u64; N] {
        hashes.map(|hash| loads.pools()[0].display(loads.shard(&shard_id(self.index_at(hash)))))
    }
}

#[test]
fn without_reports_width_is_load_and_unused_numbers_have_none() {
    let mut leader = Leader::elastic(1);
    leader.split(0, &[WIDTH / 4]);
    let loads = leader.loads().smoothed;
    let whole = 17 * MEAN_SHARD_POINTS / 16;
    assert_eq!(
        [0, 1, 16, 17].map(|index| loads.shard(&shard_id(index))),
        [0, whole, whole / 4, whole * 3 / 4]
    );
    assert_eq!(loads.peers()[0].load, 17 * MEAN_SHARD_POINTS);
}

#[test]
fn unlisted_shards_share_the_rest_by_width_and_hottest_is_ignored() {
    let mut leader = Leader::elastic(1);
    leader.split(0, &[WIDTH / 4]);
    leader.next[0].range_loads = vec![leader.entry(1, 4_000)];
    leader.next[0].hottest = vec![HotShard {
        id: shard_id(2),
        load: 3_000,
    }];
    let loads = leader.report(&[10_000]).recent;
    assert_eq!(
        leader.loads_at(&loads, [0, WIDTH / 4, WIDTH, 2 * WIDTH]),
        [100, 300, 4_000, 400]
    );
}

#[test]
fn children_inherit_by_octiles_or_width_and_merged_shard_the_sum() {
    let mut leader = Leader::elastic(1);
    let octiles = Some([1, 5, 5, 5, 5, 5, 9]);
    leader.next[0].range_loads = vec![
        RangeLoad {
            octiles,
            ..leader.entry(0, 7_000)
        },
        leader.entry(1, 4_000),
    ];
    leader.report(&[25_000]);
    leader.split(0, &[5, 6]);
    leader.split(1, &[WIDTH + WIDTH / 4]);
    leader.run(elastic::merge(&leader.world, 2, 3));
    let loads = leader.loads();
    for loads in [loads.recent, loads.smoothed] {
        let hashes = [0, 5, 6, WIDTH, 2 * WIDTH - 1, 2 * WIDTH];
        assert_eq!(
            leader.loads_at(&loads, hashes),
            [1_000, 5_000, 1_000, 1_000, 3_000, 2_000]
        );
    }
}

#[test]
fn reused_number_inherits_no_estimate_or_report() {
    let mut leader = Leader::elastic(1);
    leader.next[0].range_loads = vec![leader.entry(0, 85_000)];
    leader.report(&[100_000]);
    leader.split(0, &[WIDTH / 2]);
    leader.split(5, &[5 * WIDTH + WIDTH / 2]);
    assert_eq!(leader.index_at(5 * WIDTH), 0);
    let loads = leader.loads().smoothed;
    assert_eq!(leader.loads_at(&loads, [0, 5 * WIDTH]), [42_500, 500]);

    // The peer repeats its entry for the shard that had the number before.
    leader.world.now_ms += 10_000;
    let loads = leader.report(&[16_000]).recent;
    assert_eq!(leader.loads_at(&loads, [0, 5 * WIDTH]), [500, 500]);
}

#[test]
fn load_of_readers_counts_on_their_peers_and_leaves_the_owner_at_once() {
    let mut leader = Leader::elastic(3);
    let reads = |leader: &Leader, load| RangeLoad {
        read_load: load,
        ..leader.entry(0, load)
    };
    leader.next[0].range_loads = vec![reads(&leader, 9_000)];
    leader.report(&[12_000, 0, 0]);
    leader.run(SetReaders {
        id: shard_id(0),
        version: shard(&leader.world, 0).meta.version,
        readers: vec![peer_id(1), peer_id(2)],
    });
    let by_peer = |loads: &Loads| {
        let display = |points| loads.pools()[0].display(points);
        Vec::from_iter(
            loads
                .peers()
                .iter()
                .map(|peer| (display(peer.load), display(peer.reader_load))),
        )
    };
    assert_eq!(by_peer(&leader.loads().smoothed), [(6_000, 0), (0, 0), (0, 0)]);

    for peer in 0..3 {
        leader.next[peer].range_loads = vec![reads(&leader, 3_000)];
    }
    let loads = leader.report(&[6_000, 3_000, 3_000]).smoothed;
    assert_eq!(by_peer(&loads), [(6_000, 0), (3_000, 3_000), (3_000, 3_000)]);
    assert_eq!(loads.pools()[0].display(loads.peers()[1].share), 4_000);
}

#[test]
fn forged_entries_are_dropped() {
    let leader = Leader::elastic(2);
    let good = leader.entry(1, 10);
    let forge = |change: fn(&mut RangeLoad)| {
        let mut entry = leader.entry(0, 10);
        change(&mut entry);
        entry
    };
    let entries = [
        forge(|entry| entry.epoch += 1),
        forge(|entry| entry.id.index = u32::MAX),
        forge(|entry| entry.id.namespace = "other".parse().unwrap()),
        forge(|entry| entry.read_load = 11),
        forge(|entry| entry.octiles = Some([1, 2, 3, 4, 5, 6, WIDTH])),
        forge(|entry| entry.octiles = Some([1, 2, 3, 4, 5, 7, 6])),
        good.clone(),
        leader.entry(1, 99),
    ];
    let keep = |entries: &mut dyn Iterator<Item = RangeLoad>, peer| {
        RangeLoad::keep_valid(entries, leader.mesh(), &peer_id(peer))
    };
    let endless = std::iter::repeat(forge(|entry| entry.epoch = 0));
    assert_eq!(keep(&mut entries.iter().cloned().chain(endless), 0), [good]);
    assert_eq!(keep(&mut entries.iter().cloned(), 1), []);
}

#[test]
fn absurd_entries_add_up_to_the_peers_load() {
    let mut leader = Leader::elastic(1);
    leader.next[0].range_loads = vec![leader.entry(0, u64::MAX), leader.entry(1, u64::MAX)];
    let loads = leader.report(&[1_000]).recent;
    assert_eq!(leader.loads_at(&loads, [0, WIDTH, 2 * WIDTH]), [500, 500, 0]);
}

#[test]
fn heartbeats_without_entries_keep_the_last_ones_for_15_s() {
    let leader = Leader::elastic(1);
    let (peer, mesh) = (peer_id(0), leader.mesh());
    let mut table = Table::new(Terms::of(mesh.settings()), 0);
    let mut beat = |now_ms, range_loads| {
        let report = Report {
            range_loads,
            ..Report::default()
        };
        table.record_heartbeat(&peer, ReplicatedHealth::of(mesh.peer(&peer).unwrap()), now_ms, report);
        let HeartbeatState { ranges, .. } = table.state_of(&peer).unwrap();
        ranges.as_ref().map(|ranges| ranges.at_ms)
    };
    assert_eq!(beat(1_000, vec![leader.entry(0, 1)]), Some(1_000));
    assert_eq!(beat(15_999, Vec::new()), Some(1_000));
    assert_eq!(beat(16_000, Vec::new()), None);
}
