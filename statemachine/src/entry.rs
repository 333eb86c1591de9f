//! Log entries and their parts.

use serde::{Deserialize, Serialize};

use crate::{Command, Hash, NodeId, Revision, TimelineId, cluster, seed};

/// One entry of the log. Nothing else changes state.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Entry {
    /// A command of the active cluster: apply runs its handler.
    Command(Box<Proposal>),
    /// A unit that another cluster decided. Apply copies the result and runs no handler.
    Replicated(Replicated),
    /// A change of this cluster's own partition. Takes no revision.
    Cluster(cluster::Command),
    /// Several commands or replicated units. Since feature level 3.
    Batch(Batch),
    /// A step of seeding this cluster from another one. Since feature level 3.
    Seed(seed::Seed),
}

impl Entry {
    /// Returns the feature level needed to apply the entry. Initializing at a level, or raising to it, needs that
    /// level, because later entries may use it.
    #[must_use]
    pub fn level(&self) -> u32 {
        match self {
            Self::Command(proposal) => proposal.level(),
            Self::Replicated(_) => 1,
            Self::Cluster(command) => command.level(),
            Self::Batch(batch) => batch.needed_level(),
            Self::Seed(seed) => seed.level,
        }
    }
}

/// Several items in one log entry. Each takes its own revision.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Batch {
    /// The feature level that the units need. An older node stops at the entry instead of calling them damaged.
    pub level: u32,
    /// The items, in order.
    pub entries: Vec<BatchItem>,
}

impl Batch {
    pub(crate) fn needed_level(&self) -> u32 {
        let commands = self.entries.iter().filter_map(|item| match item {
            BatchItem::Command(proposal) => Some(proposal.level()),
            BatchItem::Unit { .. } => None,
        });
        commands.fold(self.level.max(3), u32::max)
    }
}

/// An item of a [`Batch`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum BatchItem {
    /// A command of the active cluster.
    Command(Box<Proposal>),
    /// A unit of another cluster.
    Unit {
        /// The canonical bytes of the [`crate::Unit`].
        #[serde(with = "serde_bytes")]
        unit: Vec<u8>,
        /// The chain's hash after the unit, at its origin.
        chain: Hash,
        /// The digest after the unit, at its origin.
        digest: Hash,
    },
}

/// A command with all the context that apply may use.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Proposal {
    /// The leader's clocks when it proposed.
    pub stamp: Stamp,
    /// The requester and the reason.
    pub origin: Origin,
    /// The command's preconditions.
    pub conditions: Conditions,
    /// The command.
    pub command: Command,
}

impl Proposal {
    fn level(&self) -> u32 {
        match &self.command {
            Command::InitMesh(init) => init.feature_level,
            Command::FinalizeUpgrade(finalize) => finalize.to,
            command => command.handler().min_feature_level(),
        }
    }
}

/// A command without timestamps, as a node submits it to the Raft leader.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Request {
    /// The requester and the reason.
    pub origin: Origin,
    /// The command's preconditions.
    pub conditions: Conditions,
    /// The command.
    pub command: Command,
}

impl Request {
    /// Stamps the request with the leader's clocks.
    #[must_use]
    pub fn stamp(self, stamp: Stamp) -> Proposal {
        Proposal {
            stamp,
            origin: self.origin,
            conditions: self.conditions,
            command: self.command,
        }
    }
}

/// The leader's clocks when it proposed.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Stamp {
    /// Mesh time, in ms. It never decreases: apply uses the larger of this value and the state's.
    pub mesh_time_ms: u64,
    /// Wall clock, in ms since 1970. For display.
    pub wall_ms: u64,
}

impl Stamp {
    /// Estimates the mesh time at a later reading of the wall clock. For reports only.
    #[must_use]
    pub const fn mesh_time_at(self, wall_ms: u64) -> u64 {
        self.mesh_time_ms.saturating_add(wall_ms.saturating_sub(self.wall_ms))
    }
}

/// The requester of a command, and the request's context.
#[derive(Debug, Default, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Origin {
    /// Subject after binding: `alice`, `system:drain`.
    pub actor: String,
    /// The reason that the actor gave.
    pub reason: String,
    /// The change ticket.
    pub ticket: String,
    /// The id of the request, as in logs and traces.
    pub request_id: String,
    /// `h3`, `h2`, `h1` or `internal`.
    pub transport: String,
    /// The node that received the request.
    pub node: NodeId,
    /// The receiving node's wall clock, ms since 1970.
    pub received_wall_ms: u64,
    /// Makes a retry safe.
    pub idempotency: Option<Idempotency>,
}

impl Origin {
    /// Maximum length of a reason, in bytes.
    pub const REASON_BYTES_MAX: usize = 1024;
    /// Maximum length of a ticket, in bytes.
    pub const TICKET_BYTES_MAX: usize = 128;

    /// Creates the origin of a command that a node's background task proposes.
    #[must_use]
    pub fn system(name: &str, node: NodeId, received_wall_ms: u64) -> Self {
        Self {
            actor: format!("system:{name}"),
            transport: "internal".to_owned(),
            node,
            received_wall_ms,
            ..Self::default()
        }
    }
}

/// An idempotency key with the hash of its request.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Idempotency {
    /// Opaque, at most [`Idempotency::KEY_BYTES_MAX`] bytes.
    pub key: String,
    /// Hash over method, target, body and conditions.
    pub request: Hash,
}

impl Idempotency {
    /// Maximum length of a key, in bytes.
    pub const KEY_BYTES_MAX: usize = 64;
}

/// Preconditions of a command.
#[derive(Debug, Default, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Conditions {
    /// The target must have this ETag. `*` requires only that the target exists.
    pub if_match: Option<String>,
    /// The target must not exist (`If-None-Match: *`).
    pub if_absent: bool,
    /// The mesh must be at this revision, as returned by a dry run.
    pub if_revision: Option<Revision>,
}

/// A unit that another cluster decided.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Replicated {
    /// The canonical bytes of the [`crate::Unit`].
    #[serde(with = "serde_bytes")]
    pub unit: Vec<u8>,
    /// The chain's hash after the unit, at its origin.
    pub chain: Hash,
}

/// The reason why a replicated unit was rejected. The state is unchanged, and the stream must be repaired.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error, Serialize, Deserialize)]
pub enum ReplicationRefused {
    /// Units are missing between the local history and the received unit.
    #[error("a gap in the history: expected revision {expected}, received {found}")]
    Gap {
        /// The next revision.
        expected: Revision,
        /// The received revision.
        found: Revision,
    },
    /// The received unit does not continue the local history.
    #[error("the history diverged: {found} does not follow timeline {expected} at revision {at}")]
    Diverged {
        /// The local timeline.
        expected: TimelineId,
        /// The timeline of the unit's parent.
        found: TimelineId,
        /// The last local revision.
        at: Revision,
    },
    /// The bytes do not decode, or do not hash to the chain.
    #[error("the unit is damaged: {0}")]
    Damaged(String),
    /// The active cluster accepts no replicated units.
    #[error("this cluster is active")]
    Active,
    /// The unit produces a different state here than at its origin. The cluster must be seeded again.
    #[error("the digest after revision {revision} differs from the origin's")]
    DigestDiffers {
        /// The unit's revision.
        revision: Revision,
    },
}
