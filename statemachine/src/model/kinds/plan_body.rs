//! The immutable part of a rebalance plan: its moves, and the load that they were planned for.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::{Guardrail, Meta, ShardId};
use crate::{NamespaceId, PeerId, PlanId};

/// The unit of a peer's load and share.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum LoadUnit {
    /// Load as the peers report it.
    Load,
    /// Shards owned.
    #[default]
    Shards,
    /// A weighted sum of scorers, in millionths of the total.
    Ppm,
}

impl LoadUnit {
    /// Returns the unit's name in the API.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Load => "load",
            Self::Shards => "shards",
            Self::Ppm => "ppm",
        }
    }
}

/// A peer's load beside its fair share.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PeerShare {
    /// The peer.
    pub peer: PeerId,
    /// Its load, in `1 / scale` of `unit`.
    pub load: u64,
    /// Its fair share, in `1 / scale` of `unit`.
    pub share: u64,
    /// The number of shards that it owns.
    pub shards: u32,
    /// The unit for display.
    pub unit: LoadUnit,
    /// Fixed-point factor of `load`, `share` and the load of its moves; 1 for whole units.
    pub scale: u32,
}

impl PeerShare {
    /// Returns the load in percent of the share, rounded; 0 if the peer has no share.
    #[must_use]
    pub fn percent(&self) -> u32 {
        let share = u128::from(self.share);
        let percent = (u128::from(self.load) * 100 + share / 2).checked_div(share);
        u32::try_from(percent.unwrap_or_default()).unwrap_or(u32::MAX)
    }

    /// Rounds the peer's load, its share, or the load of one of its moves to whole units.
    #[must_use]
    pub fn in_units(&self, value: u64) -> u64 {
        let scale = u64::from(self.scale.max(1));
        value.saturating_add(scale / 2) / scale
    }
}

/// The planner's reason for a move.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum MoveReason {
    /// The source is above its band.
    Relieve,
    /// The target is below its band.
    Feed,
    /// The target joined or returned.
    Fill,
    /// The first half of a swap. The next move is its [`MoveReason::SwapBack`].
    SwapOut,
    /// The second half of a swap: a lighter shard goes the other way.
    SwapBack,
    /// It undoes a move of another plan.
    Undo,
    /// The target owns a neighbouring range, and the two shards are cold enough to merge. Since feature level 4.
    Gather,
}

/// One move of a plan.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PlannedMove {
    /// The shard. A plan moves each shard at most once.
    pub shard: ShardId,
    /// The shard's epoch before the move.
    pub epoch: u64,
    /// Its owner.
    pub from: PeerId,
    /// Its next owner.
    pub to: PeerId,
    /// The shard's load, counted like [`PeerShare::load`] of both peers.
    pub load: u64,
    /// The reason for the move.
    pub reason: MoveReason,
}

/// The moves of a plan. The load after each move follows from `before`, and is not stored.
#[derive(Debug, Default, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(into = "PackedBody", try_from = "PackedBody")]
pub struct PlanBody {
    /// Load per peer when the plan was made, in order of id. Holds both peers of every move.
    pub before: Vec<PeerShare>,
    /// The moves, in order of execution.
    pub moves: Vec<PlannedMove>,
    /// Peers that stay outside their band, each with the rule that keeps it there.
    pub not_moved: Vec<Guardrail>,
}

/// A plan's body as a record. It is separate from the head, so that progress updates do not rewrite it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PlanBodyRecord {
    /// The plan.
    pub id: PlanId,
    /// Its body.
    pub body: PlanBody,
    /// The record's version and timestamps.
    pub meta: Meta,
}

// With these limits, one unit holds a new body and the old one that is dropped for it.
impl PlanBody {
    /// Maximum number of moves.
    pub const MOVES_MAX: usize = 5_000;
    /// Maximum number of peers in `before`.
    pub const PEERS_MAX: usize = 1_500;
    /// Maximum number of namespaces whose shards move.
    pub const NAMESPACES_MAX: usize = 250;
    /// Maximum number of entries in `not_moved`.
    pub const NOT_MOVED_MAX: usize = 200;

    /// Builds a body within the limits: the longest prefix of `moves` that fits, their peers, and other peers while there is room.
    #[must_use]
    pub fn new(mut before: Vec<PeerShare>, mut moves: Vec<PlannedMove>, mut not_moved: Vec<Guardrail>) -> Self {
        let (mut peers, mut namespaces) = (BTreeSet::new(), BTreeSet::new());
        let fitting = moves.iter().take(Self::MOVES_MAX).take_while(|planned| {
            peers.extend([&planned.from, &planned.to]);
            namespaces.insert(&planned.shard.namespace);
            peers.len() <= Self::PEERS_MAX && namespaces.len() <= Self::NAMESPACES_MAX
        });
        let fitting = fitting.count();
        moves.truncate(fitting);
        moves.pop_if(|last| last.reason == MoveReason::SwapOut);
        not_moved.truncate(Self::NOT_MOVED_MAX);
        if before.len() > Self::PEERS_MAX {
            let touched: BTreeSet<&PeerId> = moves.iter().flat_map(|planned| [&planned.from, &planned.to]).collect();
            let distance = |share: &PeerShare| std::cmp::Reverse(share.percent().abs_diff(100));
            before.sort_by_cached_key(|share| (!touched.contains(&share.peer), distance(share)));
            before.truncate(Self::PEERS_MAX);
        }
        before.sort_by(|one, other| one.peer.cmp(&other.peer));
        Self {
            before,
            moves,
            not_moved,
        }
    }

    /// Returns the sources and targets of the moves.
    #[must_use]
    pub fn peers(&self) -> BTreeSet<&PeerId> {
        self.moves
            .iter()
            .flat_map(|planned| [&planned.from, &planned.to])
            .collect()
    }

    /// Returns true if the moves bring cold neighbours together. Such a plan has no other moves.
    #[must_use]
    pub fn gathers(&self) -> bool {
        self.moves
            .first()
            .is_some_and(|first| first.reason == MoveReason::Gather)
    }

    /// Returns the namespaces whose shards move.
    #[must_use]
    pub fn namespaces(&self) -> BTreeSet<&NamespaceId> {
        self.moves.iter().map(|planned| &planned.shard.namespace).collect()
    }

    /// Returns a peer's entry of `before`.
    #[must_use]
    pub fn share_of(&self, peer: &PeerId) -> Option<&PeerShare> {
        self.before.get(index_of(&self.before, peer)?)
    }

    /// Returns the predicted load per peer after the last move.
    #[must_use]
    pub fn shares_after(&self) -> Vec<PeerShare> {
        let mut shares = self.before.clone();
        for planned in &self.moves {
            planned.shift_load(&mut shares);
        }
        shares
    }
}

impl PlannedMove {
    /// Moves the shard's load from source to target. `shares` is in order of id.
    pub(crate) fn shift_load(&self, shares: &mut [PeerShare]) {
        if let Some(from) = index_of(shares, &self.from).and_then(|index| shares.get_mut(index)) {
            (from.load, from.shards) = (from.load.saturating_sub(self.load), from.shards.saturating_sub(1));
        }
        if let Some(to) = index_of(shares, &self.to).and_then(|index| shares.get_mut(index)) {
            (to.load, to.shards) = (to.load.saturating_add(self.load), to.shards.saturating_add(1));
        }
    }

    /// Returns the entries of source and target. `shares` is in order of id.
    pub(crate) fn source_and_target(&self, shares: &[PeerShare]) -> [Option<PeerShare>; 2] {
        [&self.from, &self.to].map(|peer| shares.get(index_of(shares, peer)?).cloned())
    }
}

fn index_of(shares: &[PeerShare], peer: &PeerId) -> Option<usize> {
    shares.binary_search_by(|share| share.peer.cmp(peer)).ok()
}

/// The encoding of a body. Each name is written once, and moves refer to it by index.
#[derive(Serialize, Deserialize)]
struct PackedBody {
    before: Vec<PeerShare>,
    /// Peers that `before` lacks; their indexes follow its own. A malformed body has to decode, so that apply can refuse it.
    other_peers: Vec<PeerId>,
    namespaces: Vec<NamespaceId>,
    moves: Vec<PackedMove>,
    not_moved: Vec<Guardrail>,
}

#[derive(Serialize, Deserialize)]
struct PackedMove {
    namespace: usize,
    index: u32,
    epoch: u64,
    from: usize,
    to: usize,
    load: u64,
    reason: MoveReason,
}

impl From<PlanBody> for PackedBody {
    fn from(body: PlanBody) -> Self {
        let other_peers = body.peers().into_iter().filter(|peer| body.share_of(peer).is_none());
        let other_peers: Vec<PeerId> = other_peers.cloned().collect();
        let namespaces: Vec<NamespaceId> = body.namespaces().into_iter().cloned().collect();
        let peers = body.before.iter().map(|share| &share.peer).chain(&other_peers);
        let peers: BTreeMap<&PeerId, usize> = peers.zip(0..).collect();
        let pack = |planned: &PlannedMove| PackedMove {
            namespace: namespaces.binary_search(&planned.shard.namespace).unwrap_or_default(),
            index: planned.shard.index,
            epoch: planned.epoch,
            from: peers.get(&planned.from).copied().unwrap_or_default(),
            to: peers.get(&planned.to).copied().unwrap_or_default(),
            load: planned.load,
            reason: planned.reason,
        };
        let moves = body.moves.iter().map(pack).collect();
        Self {
            before: body.before,
            other_peers,
            namespaces,
            moves,
            not_moved: body.not_moved,
        }
    }
}

impl TryFrom<PackedBody> for PlanBody {
    type Error = &'static str;

    fn try_from(body: PackedBody) -> Result<Self, Self::Error> {
        let peers: Vec<&PeerId> = body
            .before
            .iter()
            .map(|share| &share.peer)
            .chain(&body.other_peers)
            .collect();
        let unpack = |packed: &PackedMove| {
            let namespace = body.namespaces.get(packed.namespace)?.clone();
            Some(PlannedMove {
                shard: ShardId {
                    namespace,
                    index: packed.index,
                },
                epoch: packed.epoch,
                from: (*peers.get(packed.from)?).clone(),
                to: (*peers.get(packed.to)?).clone(),
                load: packed.load,
                reason: packed.reason,
            })
        };
        let moves = body.moves.iter().map(unpack).collect::<Option<_>>();
        let moves = moves.ok_or("a move refers to a name that the plan does not hold")?;
        Ok(Self {
            before: body.before,
            moves,
            not_moved: body.not_moved,
        })
    }
}
