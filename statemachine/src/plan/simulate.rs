//! Simulates the moves that a change of peers or of a namespace would cause. It uses the same planners as the real
//! change, and commits nothing.

use std::collections::{BTreeMap, BTreeSet, btree_map::Entry};

use super::{
    by_load::next_layout,
    shards::{Layout, LayoutGoal, PlacementPeers, PlacementStatus, has_sent_heartbeat, placement_status},
    targets::LoadProjection,
};
use crate::{
    ClusterId, MeshState, NamespaceId, PeerId, Rejection,
    load::Loads,
    record::{
        Attributes, Health, Meta, Namespace, NamespaceSpec, Peer, PeerSpec, PeerStatus, ShardStatus, StrategyKind,
        WEIGHT_DEFAULT,
    },
    state::PeerFilter,
};

/// A hypothetical peer.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Node {
    /// The id of an existing or a new peer.
    pub id: PeerId,
    /// Its weight. `None` keeps an existing peer's weight, and gives a new peer the default.
    pub weight: Option<u32>,
    /// Its region. `None` keeps an existing peer's region.
    pub region: Option<String>,
    /// Its zone. `None` keeps an existing peer's zone.
    pub zone: Option<String>,
}

/// A hypothetical change.
#[derive(Debug, Default, Clone, PartialEq, Eq)]
pub struct Scenario {
    /// Peers to add or modify.
    pub nodes: Vec<Node>,
    /// Peers to remove.
    pub without: Vec<PeerId>,
    /// Zones whose peers are all removed.
    pub without_zones: Vec<String>,
    /// Another strategy.
    pub strategy: Option<StrategyKind>,
    /// Another number of replicas.
    pub replicas: Option<u32>,
    /// Another preferred region.
    pub region: Option<String>,
    /// Another label selector for the peers that may hold shards.
    pub peers: Option<String>,
}

impl Scenario {
    /// Returns the layout's goal. If the scenario only removes peers, it repairs, as after a drain or a death.
    /// Otherwise it balances, as a reshape does.
    fn purpose(&self) -> LayoutGoal {
        let Self {
            nodes,
            without,
            without_zones,
            strategy,
            replicas,
            region,
            peers,
        } = self;
        let removes_peers = !(without.is_empty() && without_zones.is_empty());
        let changes_spec = strategy.is_some() || replicas.is_some() || region.is_some() || peers.is_some();
        match removes_peers && nodes.is_empty() && !changes_spec {
            true => LayoutGoal::Repair,
            false => LayoutGoal::Balance,
        }
    }
}

/// A shard that would change its owner.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SimulatedMove {
    /// Its index.
    pub shard: u32,
    /// The current owner.
    pub from: Option<PeerId>,
    /// The new owner.
    pub to: Option<PeerId>,
    /// True if the shard must move, because its owner would be removed or cannot keep it.
    pub unavoidable: bool,
}

/// The shard counts of one peer.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
pub struct ShardCounts {
    /// Shards that it owns.
    pub owned: u64,
    /// Shards of which it holds a replica.
    pub copies: u64,
}

/// The result of a scenario for one namespace.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Simulation {
    /// Shards that would change their owner, ordered by index.
    pub moved: Vec<SimulatedMove>,
    /// Number of new copies that would be created.
    pub copied: u64,
    /// Each peer's shard counts before and after the change.
    pub loads: BTreeMap<PeerId, (ShardCounts, ShardCounts)>,
    /// Shards of the namespace.
    pub shards: u32,
    /// Number of shards that would have no owner.
    pub unowned: u64,
    /// Number of paused or disabled shards on removed peers. The change would wait for them.
    pub held: u64,
}

impl Simulation {
    /// Returns the number of unavoidable moves.
    #[must_use]
    pub fn unavoidable(&self) -> u64 {
        self.moved.iter().filter(|moved| moved.unavoidable).count() as u64
    }

    /// Returns the share of shards that would move avoidably, in tenths of a percent, rounded up.
    #[must_use]
    pub fn avoidable_permille(&self) -> u64 {
        let avoidable = self.moved.len() as u64 - self.unavoidable();
        (avoidable * 1_000).div_ceil(u64::from(self.shards.max(1)))
    }
}

/// A scenario with its resulting peers, which all namespaces share.
#[derive(Debug)]
pub struct Simulator<'a> {
    scenario: &'a Scenario,
    peers: BTreeMap<PeerId, Peer>,
    /// The peers' loads after the namespaces simulated so far.
    projection: LoadProjection<'a>,
}

impl<'a> Simulator<'a> {
    /// Prepares the scenario.
    ///
    /// # Errors
    /// [`Rejection::InvalidArgument`] if a peer is named twice, does not exist, or has a weight of 0.
    pub fn new(mesh: &MeshState, scenario: &'a Scenario, loads: &'a Loads) -> Result<Self, Rejection> {
        let peers = scenario_peers(mesh, scenario)?;
        Ok(Self {
            scenario,
            peers,
            projection: LoadProjection::new(mesh, loads),
        })
    }

    /// Simulates the scenario for a namespace. Returns `None` if `wanted` turns false during the computation.
    ///
    /// # Errors
    /// [`Rejection::InvalidArgument`] if the resulting namespace spec is invalid.
    pub fn simulate(
        &mut self,
        mesh: &MeshState,
        namespace: &Namespace,
        wanted: &dyn Fn() -> bool,
    ) -> Result<Option<Simulation>, Rejection> {
        let (scenario, peers) = (self.scenario, &self.peers);
        let spec = NamespaceSpec {
            strategy: scenario.strategy.unwrap_or(namespace.spec.strategy),
            replicas: scenario.replicas.unwrap_or(namespace.spec.replicas),
            region: scenario.region.clone().unwrap_or_else(|| namespace.spec.region.clone()),
            peers: scenario.peers.clone().unwrap_or_else(|| namespace.spec.peers.clone()),
            ..namespace.spec.clone()
        };
        namespace.check_spec(&spec, mesh.feature_level())?;
        let holders = PeerFilter::new(mesh, namespace, &spec);
        // Removed peers count too, because a drain leaves them registered.
        let any_heartbeat = mesh
            .peers_after(None)
            .any(|peer| has_sent_heartbeat(peer) && holders.matches(peer));
        // The labels of a new peer are unknown. Assume that it will be selected and will send heartbeats.
        let nodes = scenario.nodes.iter().map(|node| &node.id);
        let newcomers: BTreeSet<&PeerId> = nodes.filter(|id| mesh.peer(id).is_none()).collect();
        let selected = |peer: &&Peer| holders.matches(peer) || newcomers.contains(&peer.id);
        let members =
            PlacementPeers::selected(peers.values().filter(selected), any_heartbeat).with_newcomers(&newcomers);
        let after = next_layout(
            wanted,
            mesh,
            namespace,
            &spec,
            members,
            scenario.purpose(),
            &mut self.projection,
        );
        Ok(after.map(|after| compare(mesh, namespace, &spec, peers, &after)))
    }
}

/// Returns the peers after the scenario, by id.
fn scenario_peers(mesh: &MeshState, scenario: &Scenario) -> Result<BTreeMap<PeerId, Peer>, Rejection> {
    let mut peers: BTreeMap<PeerId, Peer> = mesh
        .peers_after(None)
        .map(|peer| (peer.id.clone(), (**peer).clone()))
        .collect();
    let mut named = BTreeSet::new();
    let nodes = scenario.nodes.iter().map(|node| ("nodes", &node.id));
    for (field, id) in nodes.chain(scenario.without.iter().map(|id| ("without", id))) {
        if !named.insert(id) {
            return Err(Rejection::invalid(field, format!("`{id}` is named twice")));
        }
    }
    for node in &scenario.nodes {
        let peer = match peers.entry(node.id.clone()) {
            Entry::Occupied(peer) => peer.into_mut(),
            Entry::Vacant(place) => place.insert(newcomer(&node.id)?),
        };
        if let Some(weight) = node.weight {
            peer.spec.weight = weight;
        }
        if let Some(region) = &node.region {
            peer.spec.region.clone_from(region);
        }
        if let Some(zone) = &node.zone {
            peer.spec.zone.clone_from(zone);
        }
        peer.spec.check(mesh.feature_level())?;
    }
    // Check zones before removing peers: a scenario may name a zone and all of its peers.
    let mut zones = scenario.without_zones.iter();
    let unknown = zones.find(|zone| !peers.values().any(|peer| peer.spec.zone == **zone));
    for id in &scenario.without {
        if peers.remove(id).is_none() {
            return Err(Rejection::invalid("without", format!("there is no peer `{id}`")));
        }
    }
    if let Some(zone) = unknown {
        let why = format!("no peer is in zone `{zone}`");
        return Err(Rejection::invalid("withoutZones", why));
    }
    peers.retain(|_, peer| !scenario.without_zones.contains(&peer.spec.zone));
    Ok(peers)
}

fn newcomer(id: &PeerId) -> Result<Peer, Rejection> {
    let cluster = ClusterId::new("simulated").map_err(|error| Rejection::invalid("nodes", error.to_string()))?;
    Ok(Peer {
        id: id.clone(),
        spec: PeerSpec {
            cluster,
            role: String::new(),
            region: String::new(),
            zone: String::new(),
            endpoints: vec!["simulated:1".to_owned()],
            labels: Attributes::default(),
            metadata: Attributes::default(),
            weight: WEIGHT_DEFAULT,
        },
        status: PeerStatus::Active,
        status_before_drain: None,
        health: Health::Unknown,
        health_since_ms: 0,
        operation: None,
        status_reason: String::new(),
        meta: Meta::default(),
        joined: None,
    })
}

fn compare(
    mesh: &MeshState,
    namespace: &Namespace,
    spec: &NamespaceSpec,
    peers: &BTreeMap<PeerId, Peer>,
    after: &Layout,
) -> Simulation {
    let mut simulation = Simulation {
        moved: Vec::new(),
        copied: 0,
        loads: BTreeMap::new(),
        shards: mesh.shard_count_of(namespace),
        unowned: 0,
        held: 0,
    };
    for peer in peers.keys() {
        simulation.loads.entry(peer.clone()).or_default();
    }
    for shard in mesh.shards_of(&namespace.id) {
        let index = shard.id.index;
        let at = index as usize;
        let may_keep_shards = |peer: &PeerId| {
            peers
                .get(peer)
                .is_some_and(|peer| placement_status(peer) != PlacementStatus::MustEvacuate)
        };
        // Moving, paused and disabled shards stay with their owner.
        let stays = shard.status != ShardStatus::Active;
        let owner = if stays { shard.owner.as_ref() } else { after.owner(at) };
        let replicas = after.copies(shard, spec.replicas, may_keep_shards);
        let load = |loads: &mut BTreeMap<PeerId, (ShardCounts, ShardCounts)>,
                    peer: &PeerId,
                    add: fn(&mut (ShardCounts, ShardCounts))| {
            add(loads.entry(peer.clone()).or_default());
        };
        let loads = &mut simulation.loads;
        shard
            .owner
            .iter()
            .for_each(|peer| load(loads, peer, |load| load.0.owned += 1));
        shard
            .replicas
            .iter()
            .for_each(|peer| load(loads, peer, |load| load.0.copies += 1));
        owner
            .iter()
            .for_each(|peer| load(loads, peer, |load| load.1.owned += 1));
        replicas
            .iter()
            .for_each(|peer| load(loads, peer, |load| load.1.copies += 1));
        let held = |peer: &PeerId| shard.owner.as_ref() == Some(peer) || shard.replicas.contains(peer);
        let new = owner.into_iter().chain(&replicas).filter(|peer| !held(peer));
        simulation.copied += new.count() as u64;
        simulation.unowned += u64::from(owner.is_none());
        let is_held = matches!(shard.status, ShardStatus::Paused | ShardStatus::Disabled);
        simulation.held += u64::from(is_held && !shard.owner.as_ref().is_some_and(may_keep_shards));
        if owner != shard.owner.as_ref() {
            simulation.moved.push(SimulatedMove {
                shard: index,
                from: shard.owner.clone(),
                to: owner.cloned(),
                unavoidable: !shard.owner.as_ref().is_some_and(may_keep_shards),
            });
        }
    }
    simulation
}

/// Difference of one shard between two states.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ShardDiff {
    /// Its index.
    pub shard: u32,
    /// The owner and epoch before, or `None` if the shard did not exist.
    pub before: Option<(Option<PeerId>, u64)>,
    /// The owner and epoch after, or `None` if the shard was deleted.
    pub after: Option<(Option<PeerId>, u64)>,
}

/// Returns the shards of a namespace whose owner or epoch differs between two states.
#[must_use]
pub fn diff(before: &MeshState, after: &MeshState, id: &NamespaceId) -> Vec<ShardDiff> {
    let owners = |mesh: &MeshState| -> BTreeMap<u32, (Option<PeerId>, u64)> {
        let shards = mesh.shards_of(id);
        shards
            .map(|shard| (shard.id.index, (shard.owner.clone(), shard.epoch)))
            .collect()
    };
    let (mut old, new) = (owners(before), owners(after));
    let mut changed: Vec<ShardDiff> = new
        .into_iter()
        .filter_map(|(shard, after)| {
            let before = old.remove(&shard);
            (before.as_ref() != Some(&after)).then_some(ShardDiff {
                shard,
                before,
                after: Some(after),
            })
        })
        .collect();
    changed.extend(old.into_iter().map(|(shard, before)| ShardDiff {
        shard,
        before: Some(before),
        after: None,
    }));
    changed.sort_by_key(|changed| changed.shard);
    changed
}
