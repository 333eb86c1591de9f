//! The load over each namespace's key hashes during the last hour, and the changes of its shards in that time.

use std::collections::{BTreeMap, VecDeque};

use super::{LoadUnit, Loads};
use crate::{
    MeshState, NamespaceId, PeerId, Position, Stamp,
    presence::Reports,
    record::{HashRange, Namespace, Shard},
};

/// The number of equal ranges of key hashes in a column.
const BUCKETS: usize = 1 << BUCKET_BITS;
const BUCKET_BITS: u32 = 8;
/// Maximum number of namespaces with a history. Each takes up to about 350 KB.
pub const HEAT_NAMESPACES_MAX: usize = 64;
/// Samples are in this fraction of the peers' unit, so that the mean of a light bucket is not rounded to 0.
const SCALE: u64 = 1_000;
const COLUMNS_MAX: u64 = 120;
const MARKS_MAX: usize = 1_000;
/// The time between two samples, and the interval of a young history's columns.
const SAMPLE_MS: u64 = 3_750;
/// The interval doubles whenever the columns are full, until they cover an hour.
const INTERVAL_MAX_MS: u64 = 8 * SAMPLE_MS;

/// One namespace's load during the last hour.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HeatMap {
    /// The interval of one column, in ms.
    pub interval_ms: u64,
    /// Oldest first: the wall time of each column's last sample, and each bucket's mean load in thousandths of the peers' unit.
    pub columns: Vec<(u64, Vec<u64>)>,
    /// Oldest first.
    pub marks: Vec<HeatMark>,
}

/// A change to a namespace's shards.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HeatMark {
    /// Its wall time, in ms since 1970.
    pub wall_ms: u64,
    /// The kind of change.
    pub kind: HeatMarkKind,
    /// The hashes of the shard that was split, or of the resulting shard.
    pub range: HashRange,
    /// The owner after the change.
    pub owner: Option<PeerId>,
}

/// The kind of a [`HeatMark`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum HeatMarkKind {
    /// A shard was split.
    Split,
    /// Shards were merged.
    Merge,
    /// A shard got a new owner.
    Move,
    /// A shard gained or lost readers.
    Readers,
}

/// The samples of one interval.
#[derive(Debug)]
struct Column {
    /// The number of intervals from the start of the history to this one.
    slot: u64,
    wall_ms: u64,
    samples: u64,
    sums: Vec<u64>,
}

#[derive(Debug)]
struct History {
    /// Tells apart namespaces that had the same id.
    created: Position,
    /// The number of the latest request for it; 0 if there was none.
    requested: u64,
    began_ms: u64,
    interval_ms: u64,
    columns: VecDeque<Column>,
    marks: VecDeque<HeatMark>,
}

/// One leader's histories: of the first [`HEAT_NAMESPACES_MAX`] namespaces, or of those that were requested last.
#[derive(Debug, Default)]
pub struct Heat {
    /// The state and the mesh time of the previous observation.
    mesh: MeshState,
    now_ms: u64,
    requests: u64,
    histories: BTreeMap<NamespaceId, History>,
}

impl Heat {
    /// Marks the changes since the previous call, and samples the loads every few seconds. Call it about once a second.
    pub fn observe(&mut self, mesh: &MeshState, loads: &Loads, reports: &Reports, now: Stamp) {
        let earlier = std::mem::replace(&mut self.mesh, mesh.clone());
        let earlier_ms = std::mem::replace(&mut self.now_ms, now.mesh_time_ms);
        let created = |id: &NamespaceId| mesh.namespace(id).map(|namespace| namespace.meta.created);
        self.histories
            .retain(|id, history| created(id) == Some(history.created));
        self.mark_changes(&earlier);
        for namespace in mesh.namespaces_after(None).take(HEAT_NAMESPACES_MAX) {
            if self.histories.len() < HEAT_NAMESPACES_MAX && !self.histories.contains_key(&namespace.id) {
                let history = History::new(namespace, self.now_ms);
                self.histories.insert(namespace.id.clone(), history);
            }
        }
        if earlier_ms / SAMPLE_MS != self.now_ms / SAMPLE_MS {
            for (id, history) in &mut self.histories {
                history.advance(sample(mesh, id, loads, reports), now);
            }
        }
    }

    /// Returns a namespace's history. If it has none, one begins now, in place of the one that was requested longest ago.
    pub fn map(&mut self, id: &NamespaceId) -> HeatMap {
        if let Some(namespace) = self.mesh.namespace(id).filter(|_| !self.histories.contains_key(id)) {
            let oldest = self.histories.iter().min_by_key(|(_, history)| history.requested);
            let oldest = oldest.filter(|_| self.histories.len() >= HEAT_NAMESPACES_MAX);
            if let Some(oldest) = oldest.map(|(id, _)| id.clone()) {
                self.histories.remove(&oldest);
            }
            self.histories.insert(id.clone(), History::new(namespace, self.now_ms));
        }
        let mut map = HeatMap {
            interval_ms: SAMPLE_MS,
            columns: Vec::new(),
            marks: Vec::new(),
        };
        if let Some(history) = self.histories.get_mut(id) {
            self.requests += 1;
            history.requested = self.requests;
            map.interval_ms = history.interval_ms;
            map.columns.extend(history.columns.iter().map(Column::means));
            map.marks.extend(history.marks.iter().cloned());
        }
        map
    }

    fn mark_changes(&mut self, earlier: &MeshState) {
        if self.histories.is_empty() {
            return;
        }
        let mesh = &self.mesh;
        for (id, after) in mesh.shards_changed_since(earlier) {
            if let Some((history, namespace)) = self.histories.get_mut(&id.namespace).zip(mesh.namespace(&id.namespace))
                && let Some(mark) = after.and_then(|after| mark(earlier, mesh, namespace, after))
            {
                let position = history.marks.partition_point(|other| other.wall_ms <= mark.wall_ms);
                history.marks.insert(position, mark);
                if history.marks.len() > MARKS_MAX {
                    history.marks.pop_front();
                }
            }
        }
    }
}

/// Describes the change of a shard. Of the children of a split, only the first gets a mark.
fn mark(earlier: &MeshState, mesh: &MeshState, namespace: &Namespace, after: &Shard) -> Option<HeatMark> {
    let range = mesh.range_of(after)?;
    let before = earlier.shard_at(namespace, range.first)?;
    let (kind, range) = match before.range {
        Some(parent) if parent.last < range.last => (HeatMarkKind::Merge, range),
        Some(parent) if parent != range => (parent.first == range.first).then_some((HeatMarkKind::Split, parent))?,
        _ if before.owner != after.owner => after.owner.is_some().then_some((HeatMarkKind::Move, range))?,
        _ => (before.readers != after.readers).then_some((HeatMarkKind::Readers, range))?,
    };
    Some(HeatMark {
        wall_ms: after.meta.changed_wall_ms,
        kind,
        range,
        owner: after.owner.clone(),
    })
}

/// Returns the load of each bucket, with that of readers. Returns `None` if the peers report no load, or not all have yet.
fn sample(mesh: &MeshState, id: &NamespaceId, loads: &Loads, reports: &Reports) -> Option<Vec<u64>> {
    let pool = loads.pools().get(loads.namespace_pool(id)?);
    let pool = pool.filter(|pool| pool.unit != LoadUnit::Shards && pool.unreported == 0)?;
    let mut buckets = vec![0_u64; BUCKETS];
    let (namespace, points) = (mesh.namespace(id)?, loads.shards_of(id));
    for shard in mesh.shards_of(id).filter(|shard| shard.owner.is_some()) {
        let fixed = || HashRange::of_fixed(shard.id.index, namespace.spec.shards);
        let Some(range) = shard.range.or_else(fixed) else {
            continue;
        };
        let on_readers = shard.readers.iter().map(|peer| loads.reads_on(reports, peer, shard));
        let load = points.get(shard.id.index) + on_readers.sum::<u64>();
        for index in range.first >> (64 - BUCKET_BITS)..=range.last >> (64 - BUCKET_BITS) {
            let bucket = HashRange::bucket_of(index << (64 - BUCKET_BITS), BUCKET_BITS);
            let overlap = bucket.last.min(range.last) - bucket.first.max(range.first) + 1;
            buckets[index as usize] += super::scale(load, overlap.into(), range.width());
        }
    }
    Some(
        buckets
            .into_iter()
            .map(|points| pool.display(points.saturating_mul(SCALE)))
            .collect(),
    )
}

impl Column {
    fn add(&mut self, later: &Self) {
        for (sum, load) in self.sums.iter_mut().zip(&later.sums) {
            *sum = sum.saturating_add(*load);
        }
        (self.wall_ms, self.samples) = (later.wall_ms, self.samples + later.samples);
    }

    fn means(&self) -> (u64, Vec<u64>) {
        let means = self.sums.iter().map(|sum| super::scale(*sum, 1, self.samples.into()));
        (self.wall_ms, means.collect())
    }
}

impl History {
    fn new(namespace: &Namespace, now_ms: u64) -> Self {
        Self {
            created: namespace.meta.created,
            requested: 0,
            began_ms: now_ms - now_ms % SAMPLE_MS,
            interval_ms: SAMPLE_MS,
            columns: VecDeque::new(),
            marks: VecDeque::new(),
        }
    }

    /// Adds a sample, if there is one, and drops the columns and marks that are older than an hour.
    fn advance(&mut self, sample: Option<Vec<u64>>, now: Stamp) {
        let age_ms = now.mesh_time_ms.saturating_sub(self.began_ms);
        while age_ms / self.interval_ms >= COLUMNS_MAX && self.interval_ms < INTERVAL_MAX_MS {
            self.interval_ms *= 2;
            for mut column in std::mem::take(&mut self.columns) {
                column.slot /= 2;
                self.push(column);
            }
        }
        let slot = age_ms / self.interval_ms;
        if let Some(sums) = sample {
            self.push(Column {
                slot,
                wall_ms: now.wall_ms,
                samples: 1,
                sums,
            });
        }
        self.columns.retain(|column| column.slot + COLUMNS_MAX > slot);
        let oldest_ms = now.wall_ms.saturating_sub(COLUMNS_MAX * INTERVAL_MAX_MS);
        let expired = self.marks.partition_point(|mark| mark.wall_ms < oldest_ms);
        self.marks.drain(..expired);
    }

    fn push(&mut self, column: Column) {
        match self.columns.back_mut().filter(|last| last.slot >= column.slot) {
            Some(last) => last.add(&column),
            None => self.columns.push_back(column),
        }
    }
}
