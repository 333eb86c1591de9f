//! Translates the mesh, its loads and its policies into the search's [`Problem`].

use std::collections::{BTreeMap, BTreeSet};

use super::{
    Goal, PlanRequest,
    peer_index::PeerIndex,
    search::{self, Group, Mobility, Problem, is_beyond, ratio},
};
use crate::{
    MeshState, NamespaceId, PeerId,
    load::{Loads, PeerLoad, eligible_owners, lookup_in_order, preferred_region},
    plan::shards::{PlacementStatus, placement_status},
    rebalance::{Policy, healthy_copies, resize::is_isolated},
    record::{Namespace, NamespacePhase, Peer, Shard, ShardStatus},
    state::PeerFilterKey,
};

/// The widest band of a fill, in percent. A wide `rebalance.band` must not overfill a newcomer.
const FILL_BAND_MAX: u64 = 10;

/// The rule that keeps a shard with its owner. Rules that end by themselves come first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Pin {
    Cooldown { left_ms: u64 },
    WindowClosed { opens_wall_ms: u64 },
    NamespaceBusy,
    Held,
    Copies { healthy: u64 },
    Disabled,
    OtherNamespace,
}

/// A peer and its load, with the moves in flight counted as done.
pub struct PeerEntry<'a> {
    pub record: &'a Peer,
    /// `None` if the peer registered after the loads were estimated.
    pub estimate: Option<&'a PeerLoad>,
    pub load: u64,
    pub shards: u64,
}

/// A namespace and the rules in force for it.
pub struct NamespaceEntry<'a> {
    pub record: &'a Namespace,
    pub policy: Policy,
    /// The rule that keeps all its shards in place.
    pin: Option<Pin>,
}

/// A problem, and the records that its indexes stand for.
pub struct Input<'a> {
    pub mesh: &'a MeshState,
    pub loads: &'a Loads,
    pub request: &'a PlanRequest,
    pub problem: Problem,
    pub peers: Vec<PeerEntry<'a>>,
    pub namespaces: Vec<NamespaceEntry<'a>>,
    pub shards: Vec<&'a Shard>,
    /// The pools that the plan is for; `None` for all.
    pools: Option<BTreeSet<Option<usize>>>,
}

impl<'a> Input<'a> {
    pub fn read(mesh: &'a MeshState, loads: &'a Loads, request: &'a PlanRequest) -> Self {
        let settings = mesh.settings();
        let fills = matches!(request.goal, Goal::Newcomers(_));
        let band = settings.rebalance_band_percent;
        let problem = Problem {
            fills,
            settles_all: request.goal == Goal::Outliers,
            band_percent: if fills { band.min(FILL_BAND_MAX) } else { band },
            trigger_percent: settings.rebalance_trigger_percent,
            gain_permille: settings.rebalance_gain_permille,
            moves_max: settings.rebalance_plan_moves as usize,
            shards: Vec::with_capacity(mesh.shard_count() as usize),
            ..Problem::default()
        };
        let pools = match (&request.namespace, &request.goal) {
            (Some(id), _) => Some([loads.namespace_pool(id)].into()),
            (None, Goal::Due(peers) | Goal::Newcomers(peers)) => {
                Some(peers.iter().filter_map(|id| Some(loads.peer(id)?.pool)).collect())
            }
            (None, Goal::Outliers) => None,
        };
        let mut estimate_of = lookup_in_order(loads.peers().iter().map(|estimate| (&estimate.id, estimate)));
        let peers = mesh.peers_after(None).map(|record| {
            let estimate = estimate_of(&record.id);
            PeerEntry {
                record,
                estimate,
                load: estimate.map_or(0, |estimate| estimate.reader_load),
                shards: 0,
            }
        });
        let shards = Vec::with_capacity(mesh.shard_count() as usize);
        let mut input = Self {
            mesh,
            loads,
            request,
            problem,
            peers: peers.collect(),
            namespaces: Vec::new(),
            shards,
            pools,
        };
        input.read_peers();
        input.read_namespaces();
        input.read_shards();
        input.mark_due();
        input
    }

    fn read_peers(&mut self) {
        let count_max_percent = self.mesh.settings().rebalance_count_max_percent;
        let elastic = self
            .mesh
            .namespaces_after(None)
            .filter(|record| record.elastic.is_some());
        // The number of elastic shards says nothing about a peer's load or memory.
        let elastic_pools = BTreeSet::from_iter(elastic.map(|record| self.loads.namespace_pool(&record.id)));
        let mut zones = BTreeMap::new();
        for (index, entry) in self.peers.iter().enumerate() {
            let Peer { id, spec, .. } = entry.record;
            let zone = match spec.zone.as_str() {
                "" => None,
                zone => Some(*zones.entry((&spec.region, zone)).or_insert(index)),
            };
            let sharing = entry
                .estimate
                .filter(|estimate| estimate.has_share() && self.is_in_scope(estimate));
            let peer = sharing.map(|estimate| search::Peer {
                pool: estimate.pool,
                zone,
                share: estimate.share,
                reader_load: estimate.reader_load,
                count_max: match elastic_pools.contains(&estimate.pool) {
                    true => u64::MAX,
                    false => (estimate.count_share * count_max_percent / 100).max(1),
                },
                accepts_shards: estimate.accepts_shards()
                    && placement_status(entry.record) == PlacementStatus::AcceptsShards
                    && !self.request.avoided.contains_key(id),
                due: false,
            });
            self.problem.peers.push(peer.unwrap_or(search::Peer {
                zone,
                ..search::Peer::default()
            }));
        }
    }

    /// Returns true if the peer is in a pool that the plan is for.
    pub fn is_in_scope(&self, peer: &PeerLoad) -> bool {
        self.has_pool(peer.pool)
    }

    fn has_pool(&self, pool: Option<usize>) -> bool {
        self.pools.as_ref().is_none_or(|pools| pools.contains(&pool))
    }

    /// Returns the namespaces of other pools, unless a peer in scope still has one of their shards or is about to get one.
    fn unrelated_namespaces(&self) -> BTreeSet<&'a NamespaceId> {
        let ids = self.mesh.namespaces_after(None).map(|record| &record.id);
        let mut others = BTreeSet::from_iter(ids.filter(|id| !self.has_pool(self.loads.namespace_pool(id))));
        if !others.is_empty() {
            let peers = self.loads.peers().iter().filter(|peer| self.is_in_scope(peer));
            let owned = peers.flat_map(|peer| self.mesh.owned_by(&peer.id));
            for shard in owned.chain(self.mesh.moving_shards().map(|shard| &shard.id)) {
                others.remove(&shard.namespace);
            }
        }
        others
    }

    fn read_namespaces(&mut self) {
        let (mut owner_sets, unrelated) = (BTreeMap::new(), self.unrelated_namespaces());
        let records = self.mesh.namespaces_after(None);
        for record in records.filter(|record| !unrelated.contains(&record.id)) {
            let spec = &record.spec;
            let owner_set = *owner_sets
                .entry((PeerFilterKey::of(self.mesh, record), preferred_region(spec)))
                .or_insert_with(|| {
                    let mut members = vec![false; self.peers.len()];
                    for peer in eligible_owners(self.mesh, record) {
                        members[peer] = true;
                    }
                    self.problem.owner_sets.push(members);
                    self.problem.owner_sets.len() - 1
                });
            let policy = Policy::of(self.mesh, record);
            // The mesh's own thresholds decide who is due. A namespace only adds to them, and not for fills.
            let stricter = |own: u64, mesh: u64| if own > mesh && !self.problem.fills { own } else { 0 };
            self.problem.groups.push(Group {
                owner_set,
                trigger_percent: stricter(policy.trigger_percent, self.problem.trigger_percent),
                band_percent: stricter(policy.band_percent, self.problem.band_percent),
                moves_max: policy.plan_moves,
                extra_moves_max: ratio(
                    self.mesh.shard_count_of(record).into(),
                    spec.policy.moved_permille_max.into(),
                    1_000,
                ),
            });
            let pin = self.namespace_pin(record, &policy);
            self.namespaces.push(NamespaceEntry { record, policy, pin });
        }
    }

    fn namespace_pin(&self, namespace: &Namespace, policy: &Policy) -> Option<Pin> {
        let wall_ms = self.request.wall_ms;
        if self.request.namespace.as_ref().is_some_and(|id| *id != namespace.id) {
            Some(Pin::OtherNamespace)
        } else if !policy.enabled {
            Some(Pin::Disabled)
        } else if namespace.phase != NamespacePhase::Active {
            Some(Pin::NamespaceBusy)
        } else if !self.problem.fills && !policy.window.is_open(wall_ms) {
            Some(Pin::WindowClosed {
                opens_wall_ms: policy.window.opens_at(wall_ms),
            })
        } else {
            None
        }
    }

    /// Returns the rule that keeps a shard with its owner; of several, the last in order.
    pub fn pin(&self, group: usize, shard: &Shard, copies: &[usize]) -> Option<Pin> {
        let NamespaceEntry { policy, pin, .. } = &self.namespaces[group];
        // A peer that takes shards is healthy. That spares nearly every shard the lookup of its copies' records.
        let all_take = copies.iter().all(|copy| self.problem.peers[*copy].accepts_shards);
        let healthy = if all_take {
            copies.len() as u64
        } else {
            healthy_copies(self.mesh, shard)
        };
        let left_ms = policy.rest_left_ms(shard, self.request.now_ms);
        (*pin)
            .max((shard.status != ShardStatus::Active || self.request.waiting.contains(&shard.id)).then_some(Pin::Held))
            .max((healthy < policy.healthy_copies_min).then_some(Pin::Copies { healthy }))
            .max((left_ms > 0).then_some(Pin::Cooldown { left_ms }))
    }

    fn read_shards(&mut self) {
        let index = PeerIndex::new(self.peers.iter().map(|entry| &entry.record.id));
        let index_of = |id: &PeerId| index.get(id);
        for group in 0..self.namespaces.len() {
            let namespace = self.namespaces[group].record;
            let loads = self.loads.shards_of(&namespace.id);
            for shard in self.mesh.shards_of(&namespace.id) {
                let bound_for = shard.moving.as_ref().map(|moving| &moving.to).or(shard.owner.as_ref());
                let Some(owner) = bound_for.and_then(index_of) else {
                    continue;
                };
                let first_copy = self.problem.copies.len();
                self.problem.copies.extend(shard.replicas.iter().filter_map(index_of));
                let mobility = match self.pin(group, shard, &self.problem.copies[first_copy..]) {
                    None if self.problem.fills && self.request.failed.contains(&shard.id) => Mobility::Reluctant,
                    None => Mobility::Free,
                    Some(Pin::Cooldown { .. }) if self.problem.fills => Mobility::Reluctant,
                    Some(_) => Mobility::Pinned,
                };
                let (load, copies) = (loads.get(shard.id.index), first_copy..self.problem.copies.len());
                self.problem.shards.push(search::Shard {
                    load,
                    owner,
                    group,
                    copies,
                    mobility,
                    is_isolated: is_isolated(namespace, shard),
                });
                self.shards.push(shard);
                self.peers[owner].load += load;
                self.peers[owner].shards += 1;
            }
        }
    }

    fn mark_due(&mut self) {
        let (trigger, band) = (self.problem.trigger_percent, self.problem.band_percent);
        // An underloaded peer that takes nothing cannot be helped, so it must not hide the other outliers.
        let triggered = self.peers.iter().zip(&self.problem.peers).filter(|(entry, peer)| {
            is_beyond(entry.load, peer.share, trigger) && (peer.accepts_shards || entry.load > peer.share)
        });
        let triggered_pools: BTreeSet<usize> = triggered.filter_map(|(_, peer)| peer.pool).collect();
        for (entry, peer) in self.peers.iter().zip(&mut self.problem.peers) {
            let Some(pool) = peer.pool else { continue };
            peer.due = match &self.request.goal {
                Goal::Outliers if triggered_pools.contains(&pool) => is_beyond(entry.load, peer.share, trigger),
                Goal::Outliers => is_beyond(entry.load, peer.share, band),
                Goal::Due(peers) | Goal::Newcomers(peers) => peers.contains(&entry.record.id),
            };
        }
    }
}
