//! Concurrency limits for moves. Manual moves, controllers and apply all use the same limits.

use std::collections::BTreeMap;

use super::fair_limit::{FairCount, service_of};
use crate::{
    MeshState, NamespaceId, PeerId, Rule, check,
    record::{Guardrail, GuardrailRule, Health, MoveCause, Shard, ShardId},
};

/// A move that could begin: the shard, its epoch, the target and the cause.
pub type MoveStart = (ShardId, u64, PeerId, MoveCause);

/// Counts of running moves: by service, by source or target peer, and by namespace.
#[derive(Debug, Default, Clone, PartialEq, Eq)]
pub struct RunningMoves {
    services: FairCount,
    peers: BTreeMap<PeerId, u64>,
    namespaces: BTreeMap<NamespaceId, u64>,
}

/// The usage of one concurrency limit.
#[derive(Debug)]
pub struct LimitUsage {
    /// The rule.
    pub rule: &'static Rule,
    /// The counted moves, in words.
    pub description: String,
    /// The current number of moves.
    pub current: u64,
    /// The maximum number of moves.
    pub limit: u64,
}

impl RunningMoves {
    /// Counts the running moves of the mesh.
    #[must_use]
    pub fn now(mesh: &MeshState) -> Self {
        let mut running = Self::default();
        for shard in mesh.moving_shards() {
            if let Some(moving) = &shard.moving {
                running.add(mesh, shard, &moving.to);
            }
        }
        running
    }

    /// Counts one more move.
    pub fn add(&mut self, mesh: &MeshState, shard: &Shard, to: &PeerId) {
        self.services.add(service_of(mesh, &shard.id.namespace));
        for peer in shard.owner.iter().chain([to]) {
            *self.peers.entry(peer.clone()).or_default() += 1;
        }
        *self.namespaces.entry(shard.id.namespace.clone()).or_default() += 1;
    }

    /// Returns the usage of every limit that applies to moving a shard to a peer.
    #[must_use]
    pub fn limit_usage(&self, mesh: &MeshState, shard: &Shard, to: &PeerId) -> Vec<LimitUsage> {
        let usage = |rule, what, now, limit| LimitUsage {
            rule,
            description: what,
            current: now,
            limit,
        };
        let of_peer = |peer: &PeerId| {
            let what = format!("moves of peer {peer}");
            let limit = mesh.settings().moves_per_peer_max;
            usage(check::MOVES_OF_PEER_BELOW_LIMIT, what, self.peer_moves(peer), limit)
        };
        let id = &shard.id.namespace;
        let (now, limit) = self.namespace_usage(mesh, id);
        let (all, all_max) = self.mesh_usage(mesh, id);
        let mut usages = vec![
            usage(check::MOVES_BELOW_LIMIT, "moves".to_owned(), all, all_max),
            usage(
                check::MOVES_OF_NAMESPACE_BELOW_LIMIT,
                format!("moves of namespace {id}"),
                now,
                limit,
            ),
        ];
        usages.extend(shard.owner.iter().chain([to]).map(of_peer));
        usages
    }

    /// Returns true if the limits allow moving the shard, ignoring the target's limit.
    ///
    /// A dead owner does no work, and its shards are unserved. From feature level 4, only the mesh's limit applies to them.
    #[must_use]
    pub fn can_move_from_owner(&self, mesh: &MeshState, shard: &Shard) -> bool {
        let (all, all_max) = self.mesh_usage(mesh, &shard.id.namespace);
        let owner = shard.owner.as_ref().and_then(|owner| mesh.peer(owner));
        if mesh.feature_level() >= 4 && owner.is_some_and(|owner| owner.health == Health::Dead) {
            return all < all_max;
        }
        let (now, limit) = self.namespace_usage(mesh, &shard.id.namespace);
        let owner = shard
            .owner
            .as_ref()
            .is_none_or(|owner| self.is_below_peer_limit(mesh, owner));
        all < all_max && now < limit && owner
    }

    /// Returns true if the limits allow moving the shard to the peer.
    #[must_use]
    pub fn can_move_to(&self, mesh: &MeshState, shard: &Shard, to: &PeerId) -> bool {
        self.can_move_from_owner(mesh, shard) && self.is_below_peer_limit(mesh, to)
    }

    /// Returns true if a peer may take part in one more move.
    #[must_use]
    pub fn is_below_peer_limit(&self, mesh: &MeshState, peer: &PeerId) -> bool {
        self.peer_moves(peer) < mesh.settings().moves_per_peer_max
    }

    /// Returns the first limit that keeps a shard from beginning to move to a peer, if any.
    #[must_use]
    pub fn limit_reached(&self, mesh: &MeshState, shard: &Shard, to: &PeerId) -> Option<Guardrail> {
        let (settings, namespace) = (mesh.settings(), &shard.id.namespace);
        let (now, limit) = self.namespace_usage(mesh, namespace);
        let (all, all_max) = self.mesh_usage(mesh, namespace);
        let shared = [
            Guardrail::new(GuardrailRule::Moves, all, all_max),
            Guardrail::new(GuardrailRule::NamespaceMoves, now, limit).in_namespace(namespace),
        ];
        let peers = shard.owner.iter().chain([to]).map(|peer| {
            Guardrail::new(
                GuardrailRule::PeerMoves,
                self.peer_moves(peer),
                settings.moves_per_peer_max,
            )
            .for_peer(peer)
        });
        let mut limits = shared.into_iter().chain(peers);
        limits.find(|guardrail| guardrail.measured >= guardrail.limit)
    }

    fn mesh_usage(&self, mesh: &MeshState, id: &NamespaceId) -> (u64, u64) {
        self.services
            .usage(mesh, service_of(mesh, id), mesh.settings().moves_max)
    }

    fn peer_moves(&self, peer: &PeerId) -> u64 {
        self.peers.get(peer).copied().unwrap_or_default()
    }

    fn namespace_usage(&self, mesh: &MeshState, id: &NamespaceId) -> (u64, u64) {
        let limit = mesh.namespace(id).map(|namespace| namespace.spec.policy.moves_max);
        let now = self.namespaces.get(id).copied().unwrap_or_default();
        (now, limit.map_or(0, u64::from))
    }
}
