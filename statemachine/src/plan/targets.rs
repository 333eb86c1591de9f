//! Chooses owners by load for shards that have to move.
//!
//! Placement by shard count would refill a peer that the rebalancer has just relieved, because it owns few shards.

use std::collections::{BTreeMap, BTreeSet};

use super::{hand_over::is_handing_over, shards::PlacementPeers};
use crate::{
    MeshState, NamespaceId, PeerId,
    load::{Exclusion, LoadUnit, Loads, PeerLoad, scale},
    record::{NamespaceSpec, Shard, StrategyKind},
    strategy::Member,
};

/// A peer counts as another one's replacement for at most this long after it joined.
const REPLACEMENT_AGE_MAX_MS: u64 = 600_000;

/// A peer's readiness for more shards, by its latest report. The best comes first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Readiness {
    /// Its report shows no problem.
    Ready,
    /// Its load is unknown, because its figures are implausible. Ready peers go first.
    Doubtful,
    /// It is busy or unfit. It receives only shards that would otherwise stay unserved.
    LastResort,
    /// It is about to stop, and receives nothing.
    Stopping,
}

impl Readiness {
    /// Returns a peer's readiness. [`PlacementPeers`] handles its status and health.
    #[must_use]
    pub fn of(loads: &Loads, peer: &PeerId) -> Self {
        let peer = loads.peer(peer);
        if peer.is_some_and(PeerLoad::is_stopping) {
            return Self::Stopping;
        }
        peer.and_then(|peer| peer.exclusion)
            .map_or(Self::Ready, |exclusion| match exclusion {
                Exclusion::HandingOver | Exclusion::Leaving => Self::Stopping,
                Exclusion::Busy | Exclusion::Unfit => Self::LastResort,
                Exclusion::Implausible { .. } => Self::Doubtful,
                Exclusion::Dead
                | Exclusion::Draining
                | Exclusion::NoHeartbeat
                | Exclusion::Cordoned
                | Exclusion::Suspect
                | Exclusion::NoReport => Self::Ready,
            })
    }

    /// Returns true if the peer receives copies, and shards that another peer still serves.
    #[must_use]
    pub fn accepts_shards(self) -> bool {
        self <= Self::Doubtful
    }
}

/// Load in points, and a number of shards.
#[derive(Debug, Default, Clone, Copy)]
struct AssignedLoad {
    load: u64,
    shards: u64,
}

/// The peers' expected loads after all running and planned moves have ended. One projection spans all namespaces.
#[derive(Debug)]
pub struct LoadProjection<'a> {
    loads: &'a Loads,
    /// The peers that a move has changed. The others have their current loads.
    peers: BTreeMap<PeerId, AssignedLoad>,
}

impl<'a> LoadProjection<'a> {
    /// Starts from the current loads and the running moves.
    #[must_use]
    pub fn new(mesh: &MeshState, loads: &'a Loads) -> Self {
        let mut projection = Self {
            loads,
            peers: BTreeMap::new(),
        };
        for shard in mesh.moving_shards() {
            if let Some(moving) = &shard.moving {
                projection.add_move(shard, &moving.to);
            }
        }
        projection
    }

    pub(super) fn loads(&self) -> &'a Loads {
        self.loads
    }

    fn add_move(&mut self, shard: &Shard, to: &PeerId) {
        let load = self.loads.shard(&shard.id);
        if let Some(owner) = &shard.owner {
            let mut source = self.assigned_to(owner);
            source.load = source.load.saturating_sub(load);
            source.shards = source.shards.saturating_sub(1);
            self.peers.insert(owner.clone(), source);
        }
        let mut target = self.assigned_to(to);
        target.load = target.load.saturating_add(load);
        target.shards += 1;
        self.peers.insert(to.clone(), target);
    }

    fn assigned_to(&self, peer: &PeerId) -> AssignedLoad {
        let current = || {
            self.loads.peer(peer).map(|peer| AssignedLoad {
                load: peer.load + peer.surge,
                shards: peer.shards,
            })
        };
        self.peers.get(peer).copied().or_else(current).unwrap_or_default()
    }
}

/// One member of a namespace, as a possible owner.
#[derive(Debug)]
struct Candidate {
    readiness: Readiness,
    /// False if the namespace prefers another region.
    in_region: bool,
    /// The time since its process joined; none if an operator registered it.
    age_ms: Option<u64>,
    capacity: u64,
    assigned: AssignedLoad,
    /// The top of its band, and its limit of shards, once every shard that needs an owner has one.
    limit: AssignedLoad,
}

impl Candidate {
    /// Returns a load relative to the peer's capacity.
    fn fullness(&self, load: u64) -> u128 {
        (u128::from(load) << 32) / u128::from(self.capacity)
    }

    /// Returns true if the peer is so much younger than a stopping one that the same deploy is unlikely to stop it too.
    fn replaces(&self, stopping: &Self) -> bool {
        let ages = self.age_ms.zip(stopping.age_ms);
        ages.is_some_and(|(own_ms, other_ms)| own_ms < REPLACEMENT_AGE_MAX_MS.min(other_ms / 2))
    }
}

/// Chooses owners among the members of one namespace. Peers are indexes into the members.
#[derive(Debug)]
pub(super) struct Targets<'a, 'l> {
    projection: &'a mut LoadProjection<'l>,
    members: &'a PlacementPeers,
    candidates: Vec<Candidate>,
    /// True if the namespace's peers report load.
    pub has_load_reports: bool,
    spreads_over_zones: bool,
    /// True if all members in the preferred region are about to stop. Only unserved shards then go to other regions.
    is_region_stopping: bool,
    /// The best readiness of a member that may own shards.
    best: Readiness,
}

impl<'a, 'l> Targets<'a, 'l> {
    pub fn new(
        mesh: &MeshState,
        namespace: &NamespaceId,
        spec: &NamespaceSpec,
        members: &'a PlacementPeers,
        projection: &'a mut LoadProjection<'l>,
    ) -> Self {
        let loads = projection.loads;
        let pool = loads.namespace_pool(namespace);
        let all = || members.ids.iter().zip(&members.members);
        let stays = |id| Readiness::of(loads, id) != Readiness::Stopping;
        let preferred = members.owner_region(spec);
        let region = preferred.filter(|region| all().any(|(id, member)| member.region == *region && stays(id)));
        let capacity = |id| {
            loads
                .peer(id)
                .filter(|peer| peer.pool == pool && peer.has_share())
                .map(|peer| peer.capacity_ppb)
        };
        // A peer from outside the pool is assumed to have the pool's capacity per weight.
        let known = all().filter_map(|(id, member)| Some((u128::from(capacity(id)?), u128::from(member.weight))));
        let (capacities, weights) = known
            .reduce(|sum, one| (sum.0 + one.0, sum.1 + one.1))
            .unwrap_or((1, 1));
        let candidates = all().map(|(id, member)| Candidate {
            readiness: Readiness::of(loads, id),
            in_region: region.is_none_or(|region| member.region == region),
            age_ms: mesh
                .peer(id)
                .and_then(|peer| peer.joined.as_ref())
                .map(|joined| mesh.stamp().mesh_time_ms.saturating_sub(joined.at.mesh_time_ms)),
            capacity: capacity(id)
                .unwrap_or_else(|| scale(member.weight.into(), capacities, weights))
                .max(1),
            assigned: projection.assigned_to(id),
            limit: AssignedLoad::default(),
        });
        let mut targets = Self {
            candidates: candidates.collect(),
            projection,
            members,
            has_load_reports: pool.is_some_and(|pool| loads.pools()[pool].unit != LoadUnit::Shards),
            spreads_over_zones: spec.strategy == StrategyKind::Locality,
            is_region_stopping: region != preferred,
            best: Readiness::Stopping,
        };
        let best = targets
            .eligible_candidates()
            .map(|(_, candidate)| candidate.readiness)
            .min();
        targets.best = best.unwrap_or(Readiness::Stopping);
        targets.set_limits(mesh, namespace);
        targets
    }

    /// Divides the eligible candidates' shards, and the namespace's shards that need an owner, among those candidates.
    fn set_limits(&mut self, mesh: &MeshState, namespace: &NamespaceId) {
        let (mut total, mut capacity) = (AssignedLoad::default(), 0_u128);
        for (_, candidate) in self
            .eligible_candidates()
            .filter(|(_, candidate)| candidate.readiness == self.best)
        {
            total.load += candidate.assigned.load;
            total.shards += candidate.assigned.shards;
            capacity += u128::from(candidate.capacity);
        }
        let loads = self.projection.loads.shards_of(namespace);
        for shard in mesh
            .shards_of(namespace)
            .filter(|shard| shard.moving.is_none() && self.lasting_owner(shard).is_none())
        {
            total.load += loads.get(shard.id.index);
            total.shards += 1;
        }
        let settings = mesh.settings();
        for candidate in &mut self.candidates {
            let part = |whole, percent: u64| {
                scale(
                    whole,
                    u128::from(candidate.capacity) * u128::from(percent),
                    capacity * 100,
                )
            };
            candidate.limit = AssignedLoad {
                load: part(total.load, 100 + settings.rebalance_band_percent),
                shards: part(total.shards, settings.rebalance_count_max_percent).max(1),
            };
        }
    }

    fn eligible_candidates(&self) -> impl Iterator<Item = (usize, &Candidate)> {
        let all = self.candidates.iter().enumerate();
        all.filter(|(index, candidate)| candidate.in_region && self.members.members[*index].accepts_shards)
    }

    /// Returns a shard's owner, if it is a member in the right region that is not about to stop.
    pub fn lasting_owner(&self, shard: &Shard) -> Option<usize> {
        let owner = self.members.index(shard.owner.as_ref()?)?;
        let candidate = &self.candidates[owner];
        (candidate.in_region && candidate.readiness != Readiness::Stopping).then_some(owner)
    }

    pub fn accepts_shards(&self, member: usize) -> bool {
        self.candidates[member].readiness.accepts_shards()
    }

    /// Returns the member that is emptiest with the shard.
    ///
    /// A holder of a copy goes first, and then a replacement of a stopping owner, if they stay within their band.
    pub fn choose(&self, shard: &Shard, has_serving_owner: bool) -> Option<usize> {
        self.choose_among(shard, has_serving_owner, |_| true)
    }

    /// Chooses like [`Targets::choose`], among the peers that pass a test.
    pub fn choose_among(
        &self,
        shard: &Shard,
        has_serving_owner: bool,
        test: impl Fn(&PeerId) -> bool,
    ) -> Option<usize> {
        if self.best == Readiness::Stopping
            || (has_serving_owner && (self.is_region_stopping || !self.best.accepts_shards()))
        {
            return None;
        }
        let load = self.projection.loads.shard(&shard.id);
        let copies: BTreeSet<usize> = shard
            .replicas
            .iter()
            .filter_map(|peer| self.members.index(peer))
            .collect();
        let members = &self.members.members;
        let stopping = shard
            .owner
            .as_ref()
            .filter(|owner| is_handing_over(self.projection.loads, owner))
            .and_then(|owner| self.members.index(owner));
        let ready = self
            .eligible_candidates()
            .filter(|(index, candidate)| candidate.readiness == self.best && test(&self.members.ids[*index]));
        let best = ready.min_by_key(|(index, candidate)| {
            let Candidate {
                assigned: holding,
                limit,
                ..
            } = candidate;
            let in_zone_of_copy = self.spreads_over_zones
                && copies
                    .iter()
                    .any(|copy| copy != index && same_zone(&members[*copy], &members[*index]));
            let is_replacement = stopping.is_some_and(|owner| candidate.replaces(&self.candidates[owner]));
            let fits = holding.load + load <= limit.load || (is_replacement && load == 0);
            let has_too_many = holding.shards >= limit.shards;
            let fullness = match load == 0 && stopping.is_some() {
                // An idle shard makes no peer fuller, so by load all of them would go to the same one.
                true => candidate.fullness(holding.shards + 1),
                false => candidate.fullness(holding.load + load),
            };
            (
                in_zone_of_copy,
                !fits,
                fits && has_too_many,
                !(fits && copies.contains(index)),
                !(fits && is_replacement),
                fullness,
                !is_replacement,
                holding.shards,
            )
        });
        best.map(|(index, _)| index)
    }

    /// Returns true if a move leaves its target no fuller than its source.
    pub fn evens_out(&self, shard: &Shard, from: usize, to: usize) -> bool {
        let load = self.projection.loads.shard(&shard.id);
        let (source, target) = (&self.candidates[from], &self.candidates[to]);
        target.fullness(target.assigned.load + load) <= source.fullness(source.assigned.load.saturating_sub(load))
    }

    /// Counts a move, so that later choices see it.
    pub fn add_move(&mut self, shard: &Shard, to: usize) {
        self.projection.add_move(shard, &self.members.ids[to]);
        let from = shard.owner.as_ref().and_then(|owner| self.members.index(owner));
        for member in from.into_iter().chain([to]) {
            self.candidates[member].assigned = self.projection.assigned_to(&self.members.ids[member]);
        }
    }
}

fn same_zone(one: &Member, other: &Member) -> bool {
    (&one.region, &one.zone) == (&other.region, &other.zone)
}
