//! The arithmetic of ranges.

use proptest::prelude::*;
use statemachine::strategy::{key_hash, shard_of};

use super::*;

proptest! {
    #[test]
    fn fixed_ranges_tile_the_hashes_and_agree_with_shard_of(key: Vec<u8>, shards in 1_u32..=65_536) {
        let index = shard_of(&key, shards);
        let range = HashRange::of_fixed(index, shards).unwrap();
        prop_assert!(range.contains(key_hash(&key)));
        prop_assert_eq!(range.first == 0, index == 0);
        match HashRange::of_fixed(index + 1, shards) {
            Some(next) => prop_assert!(range.precedes(next)),
            None => prop_assert_eq!(range.last, u64::MAX),
        }
    }

    #[test]
    fn cuts_around_a_hash_leave_it_in_one_bucket(
        hash in prop_oneof![any::<u64>(), Just(0), Just(u64::MAX)],
        cut_bits in 4_u32..=64,
    ) {
        let mut create = create(0);
        create.elastic.cut_bits = cut_bits;
        let world = &mut running_with(1, create);
        let index = shard_at(world, hash).id.index;
        run(world, split(world, index, &range(world, index).cuts_around(hash, cut_bits)));
        let isolated = shard_at(world, hash).range.unwrap();
        prop_assert_eq!(isolated.width(), 1 << (64 - cut_bits));
        prop_assert_eq!((isolated.cuts_around(hash, cut_bits), isolated.middle_cut(cut_bits)), (vec![], None));
        scrub(world);
    }
}

#[test]
fn lookup_in_a_fixed_namespace_finds_both_ends_of_each_range() {
    let world = &crate::joining::shop(7, 0);
    for index in 0..7 {
        let range = world.state.mesh.range_of(&shard(world, index)).unwrap();
        let found = [range.first, range.last].map(|hash| shard_at(world, hash).id.index);
        assert_eq!(found, [index; 2]);
    }
}

#[test]
fn only_ordered_bounds_of_16_hex_digits_parse() {
    let (low, high) = ("0000000000000000", "FFFFFFFFffffffff");
    assert_eq!(HashRange::parse(low, high), Some(HashRange::ALL));
    assert_eq!(HashRange::ALL.to_string(), "0000000000000000-ffffffffffffffff");
    for (first, last) in [(high, low), ("0", high), ("+000000000000000", high), (low, "")] {
        assert_eq!(HashRange::parse(first, last), None, "{first}-{last}");
    }
}
