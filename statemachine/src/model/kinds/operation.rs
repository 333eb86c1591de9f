//! Long-running operations.

use serde::{Deserialize, Serialize};

use super::Meta;
use crate::{ClusterId, NamespaceId, OperationId, PeerId};

/// The kind of an operation, with its target.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum OperationKind {
    /// Moves everything off a peer.
    DrainPeer(PeerId),
    /// Drains several peers, a few at a time. From feature level 2 on.
    DrainPeers(Box<Selection>),
    /// Creates, reshapes or deletes the shards of a namespace. From feature level 2 on.
    ShapeNamespace(NamespaceId),
    /// A planned failover. From feature level 3 on.
    Failover {
        /// The cluster that was active when it began.
        from: ClusterId,
        /// The successor.
        to: ClusterId,
    },
}

/// The peers that an operation drains.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Selection {
    /// The selector as the requester wrote it.
    pub selector: String,
    /// Maximum number of peers that drain concurrently.
    pub at_once: u32,
    /// Number of controller rounds so far. The next round's command must name it.
    pub round: u32,
    /// The peers that were selected when it began, in order of id.
    pub peers: Vec<SelectedPeer>,
}

/// One peer of a multi-peer drain.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SelectedPeer {
    /// The peer.
    pub peer: PeerId,
    /// Its progress.
    pub state: SelectedState,
    /// The drain that was begun for it, or that was found running.
    pub operation: Option<OperationId>,
}

/// The progress of one peer in a multi-peer drain.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum SelectedState {
    /// It is queued.
    Waiting,
    /// It is being drained.
    Draining,
    /// It is drained.
    Drained,
    /// Its drain was cancelled, and its previous status was restored.
    Returned,
    /// Its drain failed.
    Failed,
    /// It was deregistered meanwhile.
    Gone,
    /// The operation ended before its drain began.
    Skipped,
}

impl SelectedState {
    /// Returns true if the state is final.
    #[must_use]
    pub const fn is_settled(self) -> bool {
        match self {
            Self::Waiting | Self::Draining => false,
            Self::Drained | Self::Returned | Self::Failed | Self::Gone | Self::Skipped => true,
        }
    }
}

impl Selection {
    /// Counts the peers in a state.
    #[must_use]
    pub fn count(&self, state: SelectedState) -> usize {
        self.peers.iter().filter(|selected| selected.state == state).count()
    }
}

/// Options and timing of an operation. All fields are from feature level 2 on.
#[derive(Debug, Default, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct OperationOptions {
    /// The time at which it fails if it has not ended.
    pub deadline: Option<Deadline>,
    /// True if it does not wait for shards that cannot be moved.
    pub forced: bool,
    /// The parent operation.
    pub parent: Option<OperationId>,
    /// The leader's wall clock when the wait in `detail` began, in ms since 1970. For display.
    pub waiting_since_wall_ms: Option<u64>,
    /// Mesh time, in ms, until which peers may still serve the shards that it deleted.
    pub served_until_ms: Option<u64>,
}

/// A point in time, on both of the leader's clocks.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Deadline {
    /// Mesh time, in ms. Only this value is enforced.
    pub mesh_ms: u64,
    /// Wall clock, in ms since 1970. For display.
    pub wall_ms: u64,
}

impl OperationKind {
    /// Returns the kind and id of the target record: `peer/p1`.
    #[must_use]
    pub fn target(&self) -> String {
        match self {
            Self::DrainPeer(peer) => format!("peer/{peer}"),
            Self::DrainPeers(selection) => format!("peers/{}", selection.selector),
            Self::ShapeNamespace(namespace) => format!("namespace/{namespace}"),
            Self::Failover { from: _, to } => format!("cluster/{to}"),
        }
    }
}

/// The state of an operation.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum OperationState {
    /// A controller is executing it.
    Running,
    /// It completed.
    Succeeded,
    /// It was cancelled on request.
    Cancelled,
    /// It failed; `detail` has the reason.
    Failed,
}

impl OperationState {
    /// Returns the lowercase name.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Running => "running",
            Self::Succeeded => "succeeded",
            Self::Cancelled => "cancelled",
            Self::Failed => "failed",
        }
    }
}

/// The state of one step.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum Phase {
    /// Not started.
    Pending,
    /// In progress.
    Active,
    /// Completed.
    Done,
    /// Will not run.
    Skipped,
}

/// One step of an operation's plan.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Step {
    /// A one-line description.
    pub name: String,
    /// Its state.
    pub phase: Phase,
}

/// Long-running work: persisted, observable, cancellable.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Operation {
    /// Unique in the mesh.
    pub id: OperationId,
    /// Its kind and target.
    pub kind: OperationKind,
    /// Its state.
    pub state: OperationState,
    /// Its plan.
    pub steps: Vec<Step>,
    /// Completed units of work.
    pub done: u32,
    /// Total units of work.
    pub total: u32,
    /// The reason why it ended, or its current wait.
    pub detail: String,
    /// The requester's subject.
    pub actor: String,
    /// The requester's reason.
    pub reason: String,
    /// The change ticket.
    pub ticket: String,
    /// The leader's wall clock when it ended, ms since 1970.
    pub finished_wall_ms: Option<u64>,
    /// The record's version and timestamps.
    pub meta: Meta,
    /// Its options and timing. They are encoded separately: see `Stored`.
    #[serde(skip)]
    pub terms: OperationOptions,
}

impl Operation {
    /// Returns the index of the step in progress.
    #[must_use]
    pub fn active_step(&self) -> Option<usize> {
        self.steps.iter().position(|step| step.phase == Phase::Active)
    }
}
