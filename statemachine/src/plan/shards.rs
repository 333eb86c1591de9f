//! Computes the placement of a namespace's shards on peers, for the current state or a hypothetical one.

use std::collections::BTreeSet;

use crate::{
    MeshState, NamespaceId, PeerId,
    load::preferred_region,
    record::{Health, Namespace, NamespaceSpec, Peer, PeerStatus, Shard, ShardStatus, StrategyKind},
    state::PeerFilter,
    strategy::{self, Locality, Map, Member, Pinned, Rendezvous, Ring},
};

/// The peers that may hold shards, ordered by id.
#[derive(Debug, Default, Clone, PartialEq, Eq)]
pub struct PlacementPeers {
    /// Their ids.
    pub ids: Vec<PeerId>,
    /// The peers as input for the strategies, in the same order.
    pub members: Vec<Member>,
}

impl PlacementPeers {
    /// Returns a namespace's members: the peers that may receive shards or keep the ones they have.
    pub fn of(mesh: &MeshState, namespace: &Namespace) -> Self {
        Self::for_spec(mesh, namespace, &namespace.spec)
    }

    /// Returns the members that a namespace would have under `spec`.
    pub(super) fn for_spec(mesh: &MeshState, namespace: &Namespace, spec: &NamespaceSpec) -> Self {
        let holders = PeerFilter::new(mesh, namespace, spec);
        let peers: Vec<&Peer> = holders.peers(mesh).collect();
        let any_heartbeat = peers.iter().any(|peer| has_sent_heartbeat(peer));
        Self::selected(peers.into_iter(), any_heartbeat)
    }

    /// Builds the members from peers that are already selected. If any selected peer has sent a heartbeat
    /// (`any_heartbeat`), peers that never have get no shards, because those shards would not be served. If none has,
    /// the data plane sends no heartbeats, and all peers get shards.
    pub fn selected<'a>(peers: impl Iterator<Item = &'a Peer>, any_heartbeat: bool) -> Self {
        let mut members = Self::default();
        for peer in peers {
            let accepts = match placement_status(peer) {
                PlacementStatus::AcceptsShards => true,
                PlacementStatus::KeepsShards => false,
                PlacementStatus::MustEvacuate => continue,
            };
            members.ids.push(peer.id.clone());
            members.members.push(Member {
                id: peer.id.to_string(),
                weight: peer.spec.weight,
                region: peer.spec.region.clone(),
                zone: peer.spec.zone.clone(),
                accepts_shards: accepts && (has_sent_heartbeat(peer) || !any_heartbeat),
            });
        }
        members
    }

    /// Marks `peers` as accepting no new shards. They keep what they have.
    #[must_use]
    pub fn close_to_new_shards(self, peers: &BTreeSet<&PeerId>) -> Self {
        self.accepting_only(|id| !peers.contains(id))
    }

    /// Marks the members that fail `accepts` as accepting no new shards. They keep what they have.
    #[must_use]
    pub fn accepting_only(mut self, accepts: impl Fn(&PeerId) -> bool) -> Self {
        for (id, member) in self.ids.iter().zip(&mut self.members) {
            member.accepts_shards &= accepts(id);
        }
        self
    }

    /// Marks `peers` as accepting shards, although they have not started and have sent no heartbeat.
    #[must_use]
    pub fn with_newcomers(mut self, peers: &BTreeSet<&PeerId>) -> Self {
        for (id, member) in self.ids.iter().zip(&mut self.members) {
            member.accepts_shards |= peers.contains(&id);
        }
        self
    }

    /// Returns the region that new owners have to be in: the namespace's preferred one, if a member is there.
    pub(super) fn owner_region<'s>(&self, spec: &'s NamespaceSpec) -> Option<&'s str> {
        preferred_region(spec).filter(|region| self.members.iter().any(|member| member.region == *region))
    }

    /// Returns the number of members that may become owners.
    pub(super) fn possible_owners(&self, spec: &NamespaceSpec) -> usize {
        let region = self.owner_region(spec);
        let accepting = self.members.iter().filter(|member| member.accepts_shards);
        accepting
            .filter(|member| region.is_none_or(|region| member.region == region))
            .count()
    }

    /// Returns a peer's index in the list.
    #[must_use]
    pub fn index(&self, peer: &PeerId) -> Option<usize> {
        self.ids.binary_search(peer).ok()
    }
}

/// A peer's eligibility for shards.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PlacementStatus {
    /// The peer accepts new shards.
    AcceptsShards,
    /// The peer keeps its shards, but accepts no new ones.
    KeepsShards,
    /// The peer's shards must move elsewhere.
    MustEvacuate,
}

/// Derives a peer's eligibility from its status and its health.
#[must_use]
pub fn placement_status(peer: &Peer) -> PlacementStatus {
    match (peer.status, peer.health) {
        _ if peer.must_evacuate() => PlacementStatus::MustEvacuate,
        (PeerStatus::Cordoned, _) | (_, Health::Suspect | Health::Dead) => PlacementStatus::KeepsShards,
        _ if peer.is_starting() => PlacementStatus::KeepsShards,
        // A peer that never sent a heartbeat accepts shards too: by manual move, or if no peer sends any. See
        // `PlacementPeers::selected`.
        (_, Health::Unknown | Health::Alive) => PlacementStatus::AcceptsShards,
    }
}

/// Returns true if a peer may keep its shards.
#[must_use]
pub fn may_keep_shards(mesh: &MeshState, peer: &PeerId) -> bool {
    mesh.peer(peer)
        .is_some_and(|peer| placement_status(peer) != PlacementStatus::MustEvacuate)
}

/// Returns true if a running move to the peer may go on.
pub(super) fn may_receive(mesh: &MeshState, peer: &PeerId) -> bool {
    may_keep_shards(mesh, peer) && mesh.peer(peer).is_some_and(|peer| peer.health != Health::Dead)
}

/// Returns true if a shard has an owner that is neither dead nor starting.
pub(super) fn has_serving_owner(mesh: &MeshState, shard: &Shard) -> bool {
    let owner = shard.owner.as_ref().and_then(|owner| mesh.peer(owner));
    owner.is_some_and(|owner| owner.health != Health::Dead && !owner.is_starting())
}

/// Returns the state of a shard's owner, if it rules out a split or merge.
///
/// A successor is not alive until its shards are fenced, in order of number, so no new shard escapes that walk.
/// A drained owner must only lose shards, so that its drain ends.
#[must_use]
pub fn why_not_resizable(mesh: &MeshState, shard: &Shard) -> Option<&'static str> {
    let owner = mesh.peer(shard.owner.as_ref()?)?;
    match owner.health {
        Health::Alive => owner.must_evacuate().then_some(owner.status.as_str()),
        Health::Unknown => Some("not alive yet"),
        Health::Suspect | Health::Dead => Some(owner.health.as_str()),
    }
}

/// Returns true if a joined peer would be the shard's first owner. Nothing is handed over, so no move is needed.
pub(crate) fn can_assign_without_move(mesh: &MeshState, shard: &Shard, to: &PeerId) -> bool {
    shard.owner.is_none() && mesh.peer(to).is_some_and(|peer| peer.joined.is_some())
}

/// Returns true if a peer has ever sent a heartbeat.
#[must_use]
pub fn has_sent_heartbeat(peer: &Peer) -> bool {
    match peer.health {
        Health::Unknown => false,
        Health::Alive | Health::Suspect | Health::Dead => true,
    }
}

/// Returns true if a peer other than `except` currently accepts new shards of the namespace.
/// See [`PlacementPeers::selected`].
#[must_use]
pub fn has_eligible_target(
    mesh: &MeshState,
    namespace: &NamespaceId,
    except: &PeerId,
    leaving: &BTreeSet<&PeerId>,
) -> bool {
    let Some(holders) = PeerFilter::of(mesh, namespace) else {
        return false;
    };
    let (mut any_heartbeat, mut any_accepts) = (false, false);
    for peer in holders.peers(mesh) {
        let accepts = peer.id != *except
            && placement_status(peer) == PlacementStatus::AcceptsShards
            && !leaving.contains(&peer.id);
        if accepts && has_sent_heartbeat(peer) {
            return true;
        }
        any_heartbeat |= has_sent_heartbeat(peer);
        any_accepts |= accepts;
    }
    any_accepts && !any_heartbeat
}

/// Returns true if [`PlacementPeers::possible_owners`] would count a peer that passes `accepts`. Stops at the first.
pub(super) fn has_possible_owner(mesh: &MeshState, namespace: &Namespace, accepts: impl Fn(&PeerId) -> bool) -> bool {
    let holders = PeerFilter::new(mesh, namespace, &namespace.spec);
    let any_heartbeat = holders.peers(mesh).any(has_sent_heartbeat);
    let region = preferred_region(&namespace.spec).filter(|region| {
        holders
            .peers(mesh)
            .any(|peer| peer.spec.region == *region && !peer.must_evacuate())
    });
    holders.peers(mesh).any(|peer| {
        placement_status(peer) == PlacementStatus::AcceptsShards
            && (has_sent_heartbeat(peer) || !any_heartbeat)
            && region.is_none_or(|region| peer.spec.region == region)
            && accepts(&peer.id)
    })
}

/// The placement of a namespace's shards.
#[derive(Debug, Default, Clone, PartialEq, Eq)]
pub struct Layout {
    /// The peers that the shards are placed on.
    pub members: PlacementPeers,
    /// The member indexes for each shard number. A number that no shard has gets no members.
    pub map: Map,
}

impl Layout {
    /// Places the copies around owners that are already chosen. Returns `None` once it is no longer `wanted`.
    pub(super) fn with_owners(
        wanted: &dyn Fn() -> bool,
        mesh: &MeshState,
        namespace: &NamespaceId,
        spec: &NamespaceSpec,
        members: PlacementPeers,
        owners: &[Option<usize>],
    ) -> Option<Self> {
        let mut before = current_map(mesh, namespace, spec, &members, LayoutGoal::Repair);
        let width = spec.replicas as usize;
        for (shard, (owner, chosen)) in before.owners.iter_mut().zip(owners).enumerate() {
            let previous = std::mem::replace(owner, *chosen);
            // A holder of a copy swaps seats with the previous owner.
            let mut seats = before.replicas.iter_mut().skip(shard * width).take(width);
            if let Some(seat) = seats.find(|seat| seat.is_some() && *seat == chosen) {
                *seat = previous;
            }
        }
        assign(wanted, mesh, namespace, spec, members, &before)
    }

    /// Returns a shard's new replicas. `may_keep_shards` tests a current replica's peer. A moving shard is
    /// unchanged. A paused or disabled shard replaces only the replicas that cannot stay. If its owner is lost, the
    /// layout has promoted a replica, but the shard cannot move there yet.
    #[must_use]
    pub fn copies(&self, shard: &Shard, replicas: u32, may_keep_shards: impl Fn(&PeerId) -> bool) -> Vec<PeerId> {
        let placed = self.replicas(shard.id.index as usize);
        match shard.status {
            ShardStatus::Active => placed.cloned().collect(),
            ShardStatus::Moving => shard.replicas.clone(),
            ShardStatus::Paused | ShardStatus::Disabled => {
                let kept = shard.replicas.iter().filter(|peer| may_keep_shards(peer));
                let mut copies: Vec<PeerId> = kept.cloned().collect();
                if copies.len() < shard.replicas.len() {
                    let free = (replicas as usize).saturating_sub(copies.len());
                    let placed = placed.filter(|peer| !shard.involves(peer));
                    copies.extend(placed.take(free).cloned());
                }
                copies
            }
        }
    }

    /// Returns a shard's owner.
    #[must_use]
    pub fn owner(&self, shard: usize) -> Option<&PeerId> {
        let owner = self.map.owners.get(shard).copied().flatten()?;
        self.members.ids.get(owner)
    }

    /// Returns a shard's replicas, excluding the owner.
    pub fn replicas(&self, shard: usize) -> impl Iterator<Item = &PeerId> {
        let width = self
            .map
            .replicas
            .len()
            .checked_div(self.map.owners.len())
            .unwrap_or_default();
        let seats = self
            .map
            .replicas
            .get(shard * width..(shard + 1) * width)
            .unwrap_or_default();
        seats
            .iter()
            .flatten()
            .filter_map(|member| self.members.ids.get(*member))
    }
}

/// The goal of a layout.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LayoutGoal {
    /// Bring all loads within their bounds.
    Balance,
    /// Place only what needs a new peer. Owners that can stay are kept.
    Repair,
}

/// Places a namespace's shards on members, starting from their current placement. Moving, paused and disabled shards
/// stay in place.
#[must_use]
pub fn compute_layout(
    mesh: &MeshState,
    namespace: &NamespaceId,
    spec: &NamespaceSpec,
    members: PlacementPeers,
    purpose: LayoutGoal,
) -> Layout {
    compute_layout_while(&|| true, mesh, namespace, spec, members, purpose).unwrap_or_default()
}

/// Places shards like [`compute_layout`], but stops and returns `None` if `wanted` turns false.
#[must_use]
pub fn compute_layout_while(
    wanted: &dyn Fn() -> bool,
    mesh: &MeshState,
    namespace: &NamespaceId,
    spec: &NamespaceSpec,
    members: PlacementPeers,
    purpose: LayoutGoal,
) -> Option<Layout> {
    let before = current_map(mesh, namespace, spec, &members, purpose);
    assign(wanted, mesh, namespace, spec, members, &before)
}

/// Returns the numbers of the shards to place, in order. A spec with a fixed count needs no stored namespace.
fn numbers_to_place(mesh: &MeshState, namespace: &NamespaceId, spec: &NamespaceSpec) -> Vec<u32> {
    match mesh.namespace(namespace).filter(|one| one.elastic.is_some()) {
        Some(elastic) => mesh.shard_numbers(elastic),
        None => (0..spec.shards).collect(),
    }
}

/// Returns the rows of the given shard numbers, from a table with `width` entries for each number.
fn gather<T: Copy>(table: &[T], width: usize, numbers: &[u32]) -> Vec<T> {
    let rows = numbers.iter().map(|number| &table[*number as usize * width..][..width]);
    rows.flatten().copied().collect()
}

/// Reverses [`gather`]. The other numbers get empty rows.
fn scatter(rows: &[Option<usize>], width: usize, numbers: &[u32]) -> Vec<Option<usize>> {
    let mut table = Vec::with_capacity(rows.len());
    for (number, row) in numbers.iter().zip(rows.chunks(width.max(1))) {
        table.resize(*number as usize * width, None);
        table.extend_from_slice(row);
    }
    table
}

/// Runs the namespace's strategy from the map `before`. The strategy sees only the numbers that shards have.
fn assign(
    wanted: &dyn Fn() -> bool,
    mesh: &MeshState,
    namespace: &NamespaceId,
    spec: &NamespaceSpec,
    members: PlacementPeers,
    before: &Map,
) -> Option<Layout> {
    let numbers = numbers_to_place(mesh, namespace, spec);
    let seeds: Vec<u64> = numbers
        .iter()
        .map(|number| strategy::shard_seed(namespace.as_str(), *number))
        .collect();
    let replicas = spec.replicas as usize;
    let before = &Map {
        owners: gather(&before.owners, 1, &numbers),
        replicas: gather(&before.replicas, replicas, &numbers),
        pinned: gather(&before.pinned, 1, &numbers),
    };
    let all = &members.members;
    let map = match spec.strategy {
        StrategyKind::Ring => strategy::assign_while(wanted, &Ring::new(all), all, &seeds, replicas, before),
        StrategyKind::Rendezvous => {
            strategy::assign_while(wanted, &Rendezvous::new(all), all, &seeds, replicas, before)
        }
        StrategyKind::Locality => {
            let strategy = Locality::new(all, &spec.region);
            strategy::assign_while(wanted, &strategy, all, &seeds, replicas, before)
        }
    }?;
    let map = Map {
        owners: scatter(&map.owners, 1, &numbers),
        replicas: scatter(&map.replicas, replicas, &numbers),
        ..map
    };
    Some(Layout { members, map })
}

/// Returns the current placement by member index. A moving shard counts for its target.
fn current_map(
    mesh: &MeshState,
    namespace: &NamespaceId,
    spec: &NamespaceSpec,
    members: &PlacementPeers,
    purpose: LayoutGoal,
) -> Map {
    let last = numbers_to_place(mesh, namespace, spec).pop();
    let (shards, replicas) = (last.map_or(0, |last| last as usize + 1), spec.replicas as usize);
    let mut map = Map {
        owners: vec![None; shards],
        replicas: vec![None; shards * replicas],
        pinned: vec![Pinned::Nothing; shards],
    };
    for shard in mesh.shards_of(namespace).take(shards) {
        let at = shard.id.index as usize;
        let bound_for = shard.moving.as_ref().map(|moving| &moving.to).or(shard.owner.as_ref());
        if let Some(owner) = map.owners.get_mut(at) {
            *owner = bound_for.and_then(|peer| members.index(peer));
        }
        if let Some(pinned) = map.pinned.get_mut(at) {
            *pinned = match (shard.status, purpose) {
                (ShardStatus::Moving, _) => Pinned::All,
                (ShardStatus::Paused | ShardStatus::Disabled, LayoutGoal::Balance) => Pinned::All,
                (ShardStatus::Active | ShardStatus::Paused | ShardStatus::Disabled, LayoutGoal::Repair) => {
                    Pinned::Owner
                }
                (ShardStatus::Active, LayoutGoal::Balance) => Pinned::Nothing,
            };
        }
        let copies = shard.replicas.iter().filter_map(|peer| members.index(peer));
        let seats = map.replicas.iter_mut().skip(at * replicas).take(replicas);
        for (seat, copy) in seats.zip(copies) {
            *seat = Some(copy);
        }
    }
    map
}
