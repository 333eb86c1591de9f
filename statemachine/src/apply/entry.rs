//! Log entries and their parts.

use serde::{Deserialize, Serialize};

use crate::{Command, Conditions, Hash, Origin, Revision, Stamp, TimelineId, cluster, seed};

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
