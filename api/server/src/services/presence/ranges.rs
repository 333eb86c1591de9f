//! The `range_loads` entries of heartbeats. A bad entry is dropped, and never refuses the heartbeat.

use proto::v1;
use statemachine::{
    NamespaceId,
    load::FIGURE_MAX,
    presence::{RANGE_LOADS_MAX, RangeLoad},
    record::ShardId,
};

/// Returns the well-formed ones among the first [`RANGE_LOADS_MAX`] entries.
pub(super) fn parse(entries: &[v1::RangeLoad]) -> Vec<RangeLoad> {
    entries.iter().take(RANGE_LOADS_MAX).filter_map(parse_entry).collect()
}

fn parse_entry(entry: &v1::RangeLoad) -> Option<RangeLoad> {
    let octiles = match entry.octiles.as_chunks::<8>() {
        ([], []) => None,
        (hashes, []) => Some(<[[u8; 8]; 7]>::try_from(hashes).ok()?.map(u64::from_be_bytes)),
        _ => return None,
    };
    let (namespace, index) = (NamespaceId::new(&entry.namespace).ok()?, entry.shard);
    (entry.load <= FIGURE_MAX).then_some(RangeLoad {
        id: ShardId { namespace, index },
        epoch: entry.epoch,
        load: entry.load,
        read_load: entry.read_load,
        octiles,
    })
}
