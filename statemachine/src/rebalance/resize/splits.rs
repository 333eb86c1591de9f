//! Splits heavy shards, isolates hot keys, and spreads a namespace over enough shards for its peers.

use std::{cmp::Reverse, collections::BTreeSet};

use super::{
    scan::{RESIZES_MAX, SPLIT_PERCENT, Scan, is_isolated},
    streaks::{Streak, Streaks},
};
use crate::{
    Command, SplitShard,
    record::{Elastic, Guardrail, GuardrailRule, HashRange, PlanState, Shard},
    strategy::SHARDS_MAX,
};

/// The reports in a row in which a shard has to be heavy.
const REPORTS_MIN: u32 = 3;
/// No shard stays wider than if each peer had this many.
const PER_PEER_MIN: u64 = 8;
/// Splits end at this many shards per peer.
const PER_PEER_MAX: u64 = 64;
/// Hot keys are isolated beyond [`PER_PEER_MAX`], up to this many keys per peer. Lost peers must not disable isolation.
const ISOLATED_PER_PEER_MAX: u64 = 8;

/// The splits of one scan.
#[derive(Default)]
pub struct Splits {
    pub commands: Vec<Command>,
    /// The first hashes of the keys that they isolate.
    pub isolated: BTreeSet<u64>,
    /// True if shards are too wide, and no limit on the number of shards keeps them from splitting.
    pub is_spreading: bool,
}

struct Candidate<'a> {
    shard: &'a Shard,
    cuts: Vec<u64>,
    hot_keys: Vec<u64>,
    is_wide: bool,
}

/// Chooses the splits: heavy shards first, then wide ones. Adds the new shards to `mesh_shards`.
pub fn plan(scan: &Scan<'_>, streaks: &Streaks, mesh_shards: &mut u64, guardrails: &mut Vec<Guardrail>) -> Splits {
    let heavy = streaks.of_length(scan, REPORTS_MIN).into_iter();
    let heavy = Vec::from_iter(heavy.filter_map(|(range, shard, streak)| by_load(scan, range, shard, streak)));
    let taken = BTreeSet::from_iter(heavy.iter().map(|candidate| candidate.shard.id.index));
    let width_max = scan.width_at(PER_PEER_MIN);
    let mut wide = scan.shards.clone();
    wide.retain(|(range, shard)| range.width() > width_max && !taken.contains(&shard.id.index));
    wide.sort_by_key(|(range, _)| Reverse(range.width()));
    let wide = wide
        .into_iter()
        .filter_map(|(range, shard)| by_width(scan, range, shard, width_max));

    let isolated = scan
        .shards
        .iter()
        .filter(|(_, shard)| is_isolated(scan.namespace, shard));
    let (isolated, mut shards) = (isolated.count() as u64, scan.shards.len() as u64);
    let (mut splits, mut needed, mut limit) = (Splits::default(), 0, None);
    for candidate in heavy.into_iter().chain(wide) {
        let added = candidate.cuts.len() as u64;
        let isolated = (!candidate.hot_keys.is_empty()).then_some(isolated + splits.isolated.len() as u64);
        if let Some(guardrail) = limit_reached(scan, shards + added, *mesh_shards + added, isolated) {
            limit.get_or_insert(guardrail);
            continue;
        }
        let is_free = match scan.planned.get(&candidate.shard.id) {
            // A plan may wait for approval for a long time, and moving a hot key does not cool it.
            Some(state) => *state == PlanState::Pending && isolated.is_some(),
            None => true,
        };
        if !is_free || !scan.is_resizable(candidate.shard) {
            continue;
        }
        splits.is_spreading |= candidate.is_wide;
        needed += 1;
        if needed <= RESIZES_MAX {
            (shards, *mesh_shards) = (shards + added, *mesh_shards + added);
            splits.isolated.extend(candidate.hot_keys);
            splits.commands.push(Command::from(SplitShard {
                id: candidate.shard.id.clone(),
                epoch: candidate.shard.epoch,
                cuts: candidate.cuts,
            }));
        }
    }
    let rate = Guardrail::new(GuardrailRule::SplitRate, needed as u64, RESIZES_MAX as u64);
    guardrails.extend(limit.into_iter().chain((needed > RESIZES_MAX).then_some(rate)));
    splits
}

/// Returns the limit that these numbers of shards would exceed. `isolated` is set for a split that isolates a key.
fn limit_reached(scan: &Scan<'_>, shards: u64, mesh_shards: u64, isolated: Option<u64>) -> Option<Guardrail> {
    let limits = [
        (mesh_shards, scan.input.mesh.settings().shards_max),
        // The children need numbers that were free before the split, so one number always stays unused.
        (shards, u64::from(SHARDS_MAX) - 1),
    ];
    if let Some((count, limit)) = limits.into_iter().find(|(count, limit)| count > limit) {
        return Some(Guardrail::new(GuardrailRule::ShardsMax, count, limit));
    }
    let (per_peer, isolated_max) = (shards.div_ceil(scan.per_peer(1)), scan.per_peer(ISOLATED_PER_PEER_MAX));
    match isolated {
        _ if per_peer <= PER_PEER_MAX => None,
        Some(count) => {
            (count >= isolated_max).then(|| Guardrail::new(GuardrailRule::IsolatedKeys, count, isolated_max))
        }
        None => Some(Guardrail::new(GuardrailRule::ShardsPerPeer, per_peer, PER_PEER_MAX)),
    }
}

/// Cuts around the hot keys, or else at the median, or at the quartiles if the shard is twice as heavy as it may be.
fn by_load<'a>(scan: &Scan<'_>, range: HashRange, shard: &'a Shard, streak: &Streak) -> Option<Candidate<'a>> {
    let [_, lower, _, median, _, upper, _] = streak.octiles?;
    // In a nearly idle namespace, any single request looks like a hot key. A real one shows twice in a row.
    let mut hot_keys = streak.hot_keys.clone();
    hot_keys.retain(|key| streak.earlier_hot_keys.contains(key));
    let mut cuts = if !streak.hot_keys.is_empty() {
        let around = |key: &u64| range.cuts_around(*key, scan.elastic.cut_bits);
        hot_keys.iter().flat_map(around).collect()
    } else if scan.recent.load(shard) > scan.recent.part(2 * SPLIT_PERCENT) {
        vec![lower, median, upper]
    } else {
        vec![median]
    };
    cuts.retain(|cut| *cut > range.first);
    cuts.dedup();
    (!cuts.is_empty()).then(|| Candidate {
        shard,
        cuts,
        hot_keys,
        is_wide: range.width() > scan.width_at(PER_PEER_MIN),
    })
}

/// Cuts a shard into 2, 4 or 8 equal parts.
fn by_width<'a>(scan: &Scan<'_>, range: HashRange, shard: &'a Shard, width_max: u128) -> Option<Candidate<'a>> {
    let parts = range.width().div_ceil(width_max).next_power_of_two();
    let parts = parts.min(Elastic::CUTS_MAX as u128 + 1);
    let cuts = (1..parts).map(|part| range.first + (range.width() * part / parts) as u64);
    let cuts = cuts.map(|cut| HashRange::bucket_of(cut, scan.elastic.cut_bits).first);
    let mut cuts = Vec::from_iter(cuts.filter(|cut| *cut > range.first));
    cuts.dedup();
    (!cuts.is_empty()).then_some(Candidate {
        shard,
        cuts,
        hot_keys: Vec::new(),
        is_wide: true,
    })
}
