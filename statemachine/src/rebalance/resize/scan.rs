//! The facts about one elastic namespace that all rules share.

use std::collections::BTreeMap;

use crate::{
    MeshState, Stamp,
    load::{Loads, PeerLoad, ShardLoads, scale},
    plan::shards::why_not_resizable,
    presence::Reports,
    record::{Elastic, HashRange, Health, Namespace, PlanState, Shard, ShardId, ShardStatus},
    state::PeerFilter,
};

/// A shard above this percentage of a share is split.
pub const SPLIT_PERCENT: u64 = 10;
/// Maximum number of splits in one scan of a namespace, and also of merges and of changes of readers.
pub const RESIZES_MAX: usize = 16;

/// The mesh and its load at one moment.
#[derive(Debug, Clone, Copy)]
pub struct Input<'a> {
    pub mesh: &'a MeshState,
    pub reports: &'a Reports,
    pub recent: &'a Loads,
    pub smoothed: &'a Loads,
    pub now: Stamp,
}

/// The shards that open plans have yet to move, with the state of their plan.
pub type PlannedShards<'a> = BTreeMap<&'a ShardId, PlanState>;

pub fn planned_shards(mesh: &MeshState) -> PlannedShards<'_> {
    let mut planned = BTreeMap::new();
    for plan in mesh.pending_plans().chain(mesh.executing_plans()) {
        let moves = mesh.plan_body(&plan.id).into_iter().flat_map(|body| &body.moves);
        let remaining = moves.skip(plan.execution.cursor as usize);
        planned.extend(remaining.map(|step| (&step.shard, plan.state)));
    }
    planned
}

/// Returns true if a shard is elastic and no cut can divide it. It holds one key, or one bucket of keys.
pub fn is_isolated(namespace: &Namespace, shard: &Shard) -> bool {
    let elastic = namespace.elastic.zip(shard.range);
    elastic.is_some_and(|(elastic, range)| HashRange::bucket_of(range.first, elastic.cut_bits) == range)
}

/// The loads of a namespace's shards, and the mean fair share of its live peers. Both are in points.
#[derive(Debug, Clone, Copy)]
pub struct Weighing<'a> {
    shards: ShardLoads<'a>,
    pub share: u64,
}

impl Weighing<'_> {
    pub fn load(self, shard: &Shard) -> u64 {
        self.shards.get(shard.id.index)
    }

    /// Returns a percentage of the share.
    pub fn part(self, percent: u64) -> u64 {
        scale(self.share, percent.into(), 100)
    }
}

/// One elastic namespace that has live peers.
pub struct Scan<'a> {
    pub input: Input<'a>,
    pub namespace: &'a Namespace,
    pub elastic: Elastic,
    pub pool: usize,
    /// The live peers that may hold its shards and have a share, by their latest reports.
    pub peers: Vec<&'a PeerLoad>,
    /// In order of range.
    pub shards: Vec<(HashRange, &'a Shard)>,
    pub recent: Weighing<'a>,
    pub smoothed: Weighing<'a>,
    pub planned: &'a PlannedShards<'a>,
}

impl<'a> Scan<'a> {
    pub fn new(input: &Input<'a>, namespace: &'a Namespace, planned: &'a PlannedShards<'a>) -> Option<Self> {
        let (mesh, id) = (input.mesh, &namespace.id);
        let pool = input.recent.namespace_pool(id)?;
        let filter = PeerFilter::new(mesh, namespace, &namespace.spec);
        let live = filter.peers(mesh).filter(|peer| peer.health == Health::Alive);
        let peers = live.filter_map(|peer| input.recent.peer(&peer.id));
        let peers = Vec::from_iter(peers.filter(|peer| peer.pool == Some(pool) && peer.has_share()));
        let weigh = |loads: &'a Loads| {
            let shares = peers.iter().filter_map(|peer| Some(loads.peer(&peer.id)?.full_share));
            let share = shares.sum::<u64>().checked_div(peers.len() as u64);
            Some(Weighing {
                shards: loads.shards_of(id),
                share: share.filter(|share| *share > 0)?,
            })
        };
        let (recent, smoothed) = (weigh(input.recent)?, weigh(input.smoothed)?);
        let shards = mesh.shards_of(id).filter_map(|shard| Some((shard.range?, &**shard)));
        let mut shards = Vec::from_iter(shards);
        shards.sort_unstable_by_key(|(range, _)| range.first);
        Some(Self {
            input: *input,
            namespace,
            elastic: namespace.elastic?,
            pool,
            peers,
            shards,
            recent,
            smoothed,
            planned,
        })
    }

    /// Returns a number for the whole namespace, given the number for each peer.
    pub fn per_peer(&self, count: u64) -> u64 {
        count * self.peers.len() as u64
    }

    /// Returns the width of a shard if each peer had this many equal ones.
    pub fn width_at(&self, shards_per_peer: u64) -> u128 {
        HashRange::ALL.width().div_ceil(self.per_peer(shards_per_peer).into())
    }

    /// Returns the time for which load has to stay low before shards merge or readers go: half of `rebalance.hold`.
    pub fn hold_ms(&self) -> u64 {
        self.input.mesh.settings().rebalance_hold_ms / 2
    }

    /// Returns true if apply would split or merge the shard, and its owner is not about to stop.
    pub fn is_resizable(&self, shard: &Shard) -> bool {
        let owner = shard.owner.as_ref().and_then(|owner| self.input.recent.peer(owner));
        shard.status == ShardStatus::Active
            && owner.is_some_and(PeerLoad::has_share)
            && why_not_resizable(self.input.mesh, shard).is_none()
    }
}
