//! Gives an isolated hot key readers, and removes them after it has cooled down.

use std::collections::BTreeMap;

use super::{
    scan::{RESIZES_MAX, Scan, is_isolated},
    streaks::Streaks,
};
use crate::{
    Command, PeerId, Position, SetReaders,
    load::{PeerLoad, scale},
    plan::shards::{PlacementStatus, placement_status},
    record::{Guardrail, GuardrailRule, HashRange, Shard},
};

/// A key is too hot for a server, which is its owner or a reader, above this percentage of a share.
const HOT_PERCENT: u64 = 40;
/// A change of readers leaves each server at most this percentage of a share.
const TARGET_PERCENT: u64 = 34;
/// Readers go if each server would stay below this percentage of a share with one reader less.
const COOL_PERCENT: u64 = 25;
/// The reports in a row in which a key has to be heavy. The first one may be from before the last change of readers.
const REPORTS_MIN: u32 = 2;

/// The time for which a shard has had more readers than it needs.
#[derive(Debug, Clone, Copy)]
struct Cooling {
    /// The last change of the shard's record.
    changed: Position,
    since_ms: u64,
    /// Its highest read load since then, in percent of a share.
    peak_percent: u64,
}

/// The timers of one namespace, by shard number.
#[derive(Debug, Default, Clone)]
pub struct Readers(BTreeMap<u32, Cooling>);

impl Readers {
    pub fn plan(&mut self, scan: &Scan<'_>, streaks: &Streaks, guardrails: &mut Vec<Guardrail>) -> Vec<Command> {
        let mut changes = Vec::new();
        // The load that this scan has given to new readers, in points.
        let mut added = BTreeMap::new();
        for (range, shard, _) in streaks.of_length(scan, REPORTS_MIN) {
            if is_isolated(scan.namespace, shard) && scan.peers.len() > 1 && changes.len() < RESIZES_MAX {
                guardrails.extend(hot_from_writes(scan, range, shard));
                changes.extend(add(scan, range, shard, &mut added, guardrails).map(|readers| (shard, readers)));
            }
        }
        let mut earlier = std::mem::take(&mut self.0);
        for (_, shard) in scan.shards.iter().filter(|(_, shard)| !shard.readers.is_empty()) {
            let earlier = earlier.remove(&shard.id.index);
            let Some(cooling) = cooling(scan, shard, earlier) else {
                continue;
            };
            self.0.insert(shard.id.index, cooling);
            if scan.input.now.mesh_time_ms >= cooling.since_ms + scan.hold_ms() && changes.len() < RESIZES_MAX {
                changes.push((shard, emptiest_readers(scan, shard, readers_for(cooling.peak_percent))));
            }
        }
        changes.retain(|(shard, _)| scan.is_resizable(shard));
        let commands = changes.into_iter().map(|(shard, readers)| SetReaders {
            id: shard.id.clone(),
            version: shard.meta.version,
            readers,
        });
        commands.map(Command::from).collect()
    }
}

fn percent(scan: &Scan<'_>, points: u64) -> u64 {
    scale(points, 100, scan.recent.share.into())
}

/// Returns the reads on some of a shard's servers, in points.
fn reads<'a>(scan: &Scan<'_>, shard: &Shard, servers: impl Iterator<Item = &'a PeerId>) -> u64 {
    let reads_on = |peer| scan.input.recent.reads_on(scan.input.reports, peer, shard);
    servers.map(reads_on).sum()
}

fn all_reads(scan: &Scan<'_>, shard: &Shard) -> u64 {
    reads(scan, shard, shard.owner.iter().chain(&shard.readers))
}

/// Returns the number of readers for a read load, given in percent of a share.
fn readers_for(percent: u64) -> usize {
    percent.div_ceil(TARGET_PERCENT).saturating_sub(1) as usize
}

fn key_guardrail(rule: GuardrailRule, range: HashRange, shard: &Shard, measured: u64, limit: u64) -> Guardrail {
    Guardrail {
        peer: shard.owner.clone(),
        key_hash: Some(range.first),
        ..Guardrail::new(rule, measured, limit)
    }
}

fn hot_from_writes(scan: &Scan<'_>, range: HashRange, shard: &Shard) -> Option<Guardrail> {
    // The estimate may be older or newer than the report, so only the report's proportion counts.
    let ranges = scan.input.reports.get(shard.owner.as_ref()?)?.ranges.as_ref()?;
    let entry = ranges.entry(shard)?;
    let part = entry.load.saturating_sub(entry.read_load);
    let writes = percent(scan, scale(scan.recent.load(shard), part.into(), entry.load.into()));
    (writes > HOT_PERCENT).then(|| key_guardrail(GuardrailRule::HotKey, range, shard, writes, HOT_PERCENT))
}

/// Returns the shard's readers with the emptiest peers added, if it needs more and can have any.
fn add<'a>(
    scan: &Scan<'a>,
    range: HashRange,
    shard: &Shard,
    added: &mut BTreeMap<&'a PeerId, u64>,
    guardrails: &mut Vec<Guardrail>,
) -> Option<Vec<PeerId>> {
    let (load, present) = (all_reads(scan, shard), shard.readers.len());
    if percent(scan, load) <= HOT_PERCENT * (present as u64 + 1) {
        return None;
    }
    let accepts = |id| scan.input.mesh.peer(id).map(placement_status) == Some(PlacementStatus::AcceptsShards);
    let serves = |id: &PeerId| shard.owner.as_ref() == Some(id) || shard.readers.contains(id);
    let mut peers = scan.peers.clone();
    peers.retain(|peer| peer.accepts_shards() && accepts(&peer.id) && !serves(&peer.id));
    let needed = readers_for(percent(scan, load));
    let possible = (present + peers.len()).min(scan.elastic.readers_max as usize);
    let count = needed.min(possible);
    if count <= present {
        let (needed, possible) = (needed as u64, possible as u64);
        guardrails.push(key_guardrail(GuardrailRule::ReadersMax, range, shard, needed, possible));
        return None;
    }
    let each = load / (count as u64 + 1);
    let fullness = |peer: &PeerLoad, more: u64| {
        let load = peer.load + added.get(&peer.id).unwrap_or(&0) + more;
        scale(load, 1_000, peer.full_share.max(1).into())
    };
    peers.sort_by_cached_key(|peer| fullness(peer, each));
    // Once the pool is balanced around the readers, one more would only raise its peak.
    let servers = scan.peers.iter().filter(|peer| serves(&peer.id));
    let (serving, total) = (
        servers.clone().count() as u64,
        servers.map(|peer| fullness(peer, 0)).fold(0, u64::saturating_add),
    );
    if present > 0 && total < fullness(peers[0], each).saturating_mul(serving) {
        return None;
    }
    let mut readers = shard.readers.clone();
    for peer in peers.into_iter().take(count - present) {
        *added.entry(&peer.id).or_default() += each;
        readers.push(peer.id.clone());
    }
    Some(readers)
}

/// Continues a shard's timer. Returns `None` if the shard needs all its readers.
fn cooling(scan: &Scan<'_>, shard: &Shard, earlier: Option<Cooling>) -> Option<Cooling> {
    let percent = percent(scan, all_reads(scan, shard));
    let is_known = scan.input.recent.pools()[scan.pool].unreported == 0;
    let earlier = earlier.filter(|cooling| cooling.changed == shard.meta.changed);
    (is_known && percent < COOL_PERCENT * shard.readers.len() as u64).then(|| Cooling {
        changed: shard.meta.changed,
        since_ms: earlier.map_or(scan.input.now.mesh_time_ms, |cooling| cooling.since_ms),
        peak_percent: earlier.map_or(percent, |cooling| cooling.peak_percent.max(percent)),
    })
}

fn emptiest_readers(scan: &Scan<'_>, shard: &Shard, count: usize) -> Vec<PeerId> {
    let mut readers = shard.readers.clone();
    readers.sort_by_cached_key(|id| scan.input.recent.peer(id).map_or(u32::MAX, |peer| peer.percent()));
    readers.truncate(count);
    readers
}
