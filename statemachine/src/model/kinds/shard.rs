//! Shards: partitions of a namespace's keys, with their owners.

use std::{fmt, str::FromStr};

use serde::{Deserialize, Serialize};

use super::{HandOff, HashRange, Meta};
use crate::{Epoch, NamespaceId, OperationId, PeerId, Revision};

/// Identifies a shard.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct ShardId {
    /// Its namespace.
    pub namespace: NamespaceId,
    /// Its index, from 0. An elastic namespace reuses the indexes of shards that were split or merged.
    pub index: u32,
}

impl fmt::Display for ShardId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.namespace, self.index)
    }
}

impl FromStr for ShardId {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let invalid = || {
            format!(
                "`{}` is not a shard: write NAMESPACE/NUMBER",
                text.chars().take(80).collect::<String>()
            )
        };
        let (namespace, index) = text.split_once('/').ok_or_else(invalid)?;
        let namespace = NamespaceId::new(namespace).map_err(|error| error.to_string())?;
        let index: u32 = index.parse().map_err(|_| invalid())?;
        let id = Self { namespace, index };
        // Accept only the canonical form: no sign and no leading zeros.
        if id.to_string() == text { Ok(id) } else { Err(invalid()) }
    }
}

/// The status of a shard.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum ShardStatus {
    /// Its owner serves it; it may be moved.
    Active,
    /// It is moving to another owner.
    Moving,
    /// Its owner serves it; it must not be moved.
    Paused,
    /// No peer may serve it.
    Disabled,
}

impl ShardStatus {
    /// Every status.
    pub const ALL: [Self; 4] = [Self::Active, Self::Moving, Self::Paused, Self::Disabled];

    /// Returns the lowercase name.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Active => "active",
            Self::Moving => "moving",
            Self::Paused => "paused",
            Self::Disabled => "disabled",
        }
    }
}

/// The step of a move. After the last step, the shard has its new owner and the move is removed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum MoveStep {
    /// The target prepares to serve the shard.
    Preparing,
    /// The source stops serving it. Only an exclusive move has this step.
    Stopping,
}

impl MoveStep {
    /// Returns the lowercase name.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Preparing => "preparing",
            Self::Stopping => "stopping",
        }
    }
}

/// The cause of a move.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum MoveCause {
    /// Its namespace was created or changed, it had no owner and was assigned directly, or its owner cannot start it.
    Placed,
    /// An operator requested the move.
    Asked,
    /// Its owner is being drained, or is handing its shards over before it stops.
    Drained,
    /// Its owner is dead or gone.
    Died,
    /// A rebalance plan moves it. Since feature level 3.
    Balanced,
}

impl MoveCause {
    /// Returns the lowercase name.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Placed => "placed",
            Self::Asked => "asked",
            Self::Drained => "drained",
            Self::Died => "died",
            Self::Balanced => "balanced",
        }
    }
}

/// A running move of a shard to another owner.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Move {
    /// The revision at which the move began, which identifies it.
    pub begun: Revision,
    /// The target peer.
    pub to: PeerId,
    /// The current step.
    pub step: MoveStep,
    /// The hand-off protocol, from the policy when the move began.
    pub hand_off: HandOff,
    /// The cause.
    pub cause: MoveCause,
    /// The operation that the move belongs to.
    pub operation: Option<OperationId>,
    /// The deadline of the current step, in mesh time.
    pub deadline_ms: u64,
    /// The requester's subject.
    pub actor: String,
}

/// One partition of a namespace's keys.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Shard {
    /// Its id.
    pub id: ShardId,
    /// The peer that serves it.
    pub owner: Option<PeerId>,
    /// The other peers that hold its data.
    pub replicas: Vec<PeerId>,
    /// Its status.
    pub status: ShardStatus,
    /// Increases with every change of owner. It is the second half of the fencing token.
    pub epoch: u64,
    /// The mesh's epoch at the record's last change, set by apply. The token's first half is the mesh's current epoch,
    /// which may be later.
    pub mesh_epoch: Epoch,
    /// The running move, if any.
    pub moving: Option<Move>,
    /// The change ticket of the last change.
    pub ticket: String,
    /// The record's version and timestamps.
    pub meta: Meta,
    /// Mesh time at which a plan for load, or a rollback, last moved it: the start of its cooldown. Since feature level 3.
    #[serde(skip)]
    pub balanced_ms: Option<u64>,
    /// Its key hashes, in an elastic namespace. They never change. Since feature level 4.
    #[serde(skip)]
    pub range: Option<HashRange>,
    /// The peers that serve reads besides the owner. They have no fencing token. Since feature level 4.
    #[serde(skip)]
    pub readers: Vec<PeerId>,
}

/// The right to serve a shard. Each token is greater than all earlier ones, even after a failover.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct FencingToken {
    /// The mesh's epoch.
    pub mesh: Epoch,
    /// The shard's epoch.
    pub shard: u64,
}

impl fmt::Display for FencingToken {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}", self.mesh, self.shard)
    }
}

impl Shard {
    /// Returns true if the peer is the shard's owner, one of its replicas or readers, or the target of its move.
    #[must_use]
    pub fn involves(&self, peer: &PeerId) -> bool {
        let target = self.moving.as_ref().map(|moving| &moving.to);
        self.owner
            .iter()
            .chain(&self.replicas)
            .chain(&self.readers)
            .chain(target)
            .any(|other| other == peer)
    }

    /// Asserts the rules of tokens and ranges for one change of a shard's record.
    pub(crate) fn debug_assert_follows(&self, before: &Self) {
        // The simulation's own invariants must find this bug.
        if statemachine_rules::is_planted("unfenced-move") {
            return;
        }
        let (id, has_new_owner) = (&self.id, self.owner.is_some() && self.owner != before.owner);
        debug_assert!(self.epoch >= before.epoch, "the token of {id} falls");
        debug_assert!(
            !has_new_owner || self.epoch > before.epoch,
            "{id} has a new owner under the old token"
        );
        debug_assert_eq!(self.range, before.range, "the range of {id} changes");
    }

    /// Returns the shard with a new owner and the next epoch. If the new owner was a replica, the old owner replaces
    /// it. If it was a reader, it stops being one.
    #[must_use]
    pub fn with_owner(&self, owner: PeerId) -> Self {
        let mut replicas = self.replicas.clone();
        if let Some(index) = replicas.iter().position(|replica| *replica == owner) {
            match &self.owner {
                Some(before) => replicas[index] = before.clone(),
                None => drop(replicas.remove(index)),
            }
        }
        let readers = self.readers.iter().filter(|reader| **reader != owner);
        Self {
            readers: readers.cloned().collect(),
            owner: Some(owner),
            replicas,
            status: ShardStatus::Active,
            epoch: self
                .epoch
                .saturating_add(u64::from(!statemachine_rules::is_planted("unfenced-move"))),
            moving: None,
            ..self.clone()
        }
    }
}
