//! Events that commands emit for watchers.

use serde::{Deserialize, Serialize};

use crate::{
    ApprovalId, ClusterId, Epoch, Hash, MeshId, NamespaceId, NodeId, OperationId, PeerId, PlanId, Revision, Timeline,
    model::kinds::{
        ApprovalState, Guardrail, Health, MoveStep, OperationState, PlanState, RebalancerState, ShardId, ShardStatus,
        VoterConfig,
    },
};

/// An event. The affected records are in the changes of the same unit.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Event {
    /// The mesh was initialized.
    MeshInitialized {
        /// Its name.
        mesh: MeshId,
        /// Its first epoch.
        epoch: Epoch,
    },
    /// A peer was added.
    PeerRegistered(PeerId),
    /// Labels or metadata changed.
    PeerPatched(PeerId),
    /// A peer was removed.
    PeerDeregistered(PeerId),
    /// A peer was cordoned, and accepts no new work.
    PeerCordoned(PeerId),
    /// A peer was uncordoned, and accepts new work again.
    PeerUncordoned(PeerId),
    /// A peer began to drain.
    PeerDrainStarted(PeerId),
    /// A peer finished draining.
    PeerDrained(PeerId),
    /// A drain was undone.
    PeerUndrained(PeerId),
    /// An operation started.
    OperationStarted(OperationId),
    /// An operation finished a step.
    OperationAdvanced {
        /// The operation.
        operation: OperationId,
        /// The step that was finished, from 0.
        step: u32,
    },
    /// An operation ended.
    OperationFinished {
        /// The operation.
        operation: OperationId,
        /// Its final state.
        state: OperationState,
    },
    /// The audit chain was signed.
    AuditCheckpointed {
        /// The signed revision.
        revision: Revision,
        /// The chain's hash at that revision.
        hash: Hash,
        /// The signing node.
        node: NodeId,
    },
    /// A cluster's descriptor was written.
    ClusterDescribed(ClusterId),
    /// Settings changed.
    ConfigChanged {
        /// Their names.
        names: Vec<String>,
    },
    /// The feature level was raised.
    FeatureLevelRaised(u32),
    /// History below a revision is no longer kept.
    HistoryCompacted {
        /// The oldest revision that is kept.
        floor: Revision,
    },
    /// Requests were refused before they became commands.
    RequestsRefused {
        /// Each refusal that is recorded.
        refusals: Vec<Refusal>,
        /// Number of further refusals of the same principal that were not recorded.
        suppressed: u64,
    },
    /// The mesh was restored from a backup, and continues on this timeline.
    MeshRestored(Timeline),
    /// The mesh was recovered after its cluster lost a majority of nodes, and continues on this timeline.
    MeshRecovered(Timeline),
    /// A client started a backup of the mesh.
    BackupStarted {
        /// The node that serves the backup.
        node: NodeId,
    },
    /// A request was staged for approval.
    ApprovalRequested(ApprovalId),
    /// An approver approved a staged request.
    ApprovalGiven {
        /// The request.
        approval: ApprovalId,
        /// The approver.
        actor: String,
    },
    /// A staged request is no longer pending.
    ApprovalEnded {
        /// The request.
        approval: ApprovalId,
        /// Its final state.
        state: ApprovalState,
    },
    /// A namespace was created. Its shards are created afterwards.
    NamespaceCreated(NamespaceId),
    /// A namespace has all its shards.
    NamespaceReady(NamespaceId),
    /// A namespace's configuration changed.
    NamespaceChanged(NamespaceId),
    /// A namespace was deleted, with all its shards.
    NamespaceDeleted(NamespaceId),
    /// A shard was paused, resumed, disabled or enabled.
    ShardHeld {
        /// The shard.
        shard: ShardId,
        /// Its new status.
        status: ShardStatus,
    },
    /// A shard began to move to another owner.
    ShardMoveBegun {
        /// The shard.
        shard: ShardId,
        /// The target peer.
        to: PeerId,
    },
    /// A move advanced to its next step.
    ShardMoveAdvanced {
        /// The shard.
        shard: ShardId,
        /// The step that began.
        step: MoveStep,
    },
    /// A move was aborted. The shard stays with its owner.
    ShardMoveGivenUp {
        /// The shard.
        shard: ShardId,
        /// The move's target peer.
        to: PeerId,
    },
    /// A shard changed its owner.
    ShardMoved {
        /// The shard.
        shard: ShardId,
        /// The previous owner.
        from: Option<PeerId>,
        /// The new owner.
        to: PeerId,
        /// The shard's new epoch.
        epoch: u64,
    },
    /// A peer's health changed.
    PeerObserved {
        /// The peer.
        peer: PeerId,
        /// Its new health.
        health: Health,
    },
    /// A rebalance plan was made.
    PlanCreated(PlanId),
    /// A person approved a plan.
    PlanApproved {
        /// The plan.
        plan: PlanId,
        /// The approver.
        actor: String,
    },
    /// A plan began to execute.
    PlanStarted(PlanId),
    /// A plan was paused.
    PlanPaused(PlanId),
    /// A paused plan was resumed.
    PlanResumed(PlanId),
    /// A plan ended.
    PlanEnded {
        /// The plan.
        plan: PlanId,
        /// Its last state.
        state: PlanState,
    },
    /// A guardrail began to keep shards from moving.
    GuardrailHit {
        /// The plan that it throttles; none if it is one of the controller's findings.
        plan: Option<PlanId>,
        /// The guardrail.
        guardrail: Guardrail,
    },
    /// The rebalancer entered a state.
    RebalancerChanged(RebalancerState),
    /// A cluster joined the topology.
    ClusterEnrolled(ClusterId),
    /// A change of voters began or was settled.
    VotersChanged(VoterConfig),
    /// A planned failover began this timeline.
    MeshHandedOver(Timeline),
    /// An emergency promotion began this timeline.
    MeshSeized(Timeline),
    /// The active cluster began this timeline after an abandoned promotion.
    EpochReclaimed(Timeline),
    /// A page of a tail was imported.
    TailImported {
        /// The tail's id.
        tail: String,
        /// The verdict on each unit, by its revision in the tail.
        verdicts: Vec<(Revision, ImportVerdict)>,
    },
    /// A process joined under a new name, or took a name over.
    PeerJoined(PeerId),
    /// A joined peer reported that it has stopped.
    PeerLeft(PeerId),
    /// A shard was replaced by several new ones.
    ShardSplit {
        /// The removed shard.
        shard: ShardId,
        /// The new shards, in order of their ranges.
        into: Vec<ShardId>,
    },
    /// Two adjacent shards were replaced by a new one.
    ShardsMerged {
        /// The removed shard with the lower hashes.
        left: ShardId,
        /// The removed shard with the higher hashes.
        right: ShardId,
        /// The new shard.
        into: ShardId,
    },
    /// A controller changed the readers of a shard.
    ShardReadersChanged {
        /// The shard.
        shard: ShardId,
        /// Its new readers.
        readers: Vec<PeerId>,
    },
    /// A peer had to kill a process of its service before that had saved its changes.
    UnsavedReported {
        /// The peer.
        peer: PeerId,
        /// The namespace.
        namespace: NamespaceId,
        /// The first and the last hash of each range of keys whose changes may be lost.
        ranges: Vec<(u64, u64)>,
        /// The reason, in the peer's words.
        detail: String,
    },
    /// The requester may restart the process of a key in the unit's namespace.
    KeyRestartOrdered {
        /// The key's hash.
        key_hash: u64,
    },
    /// The requester may stop the process of a key in the unit's namespace.
    KeyStopOrdered {
        /// The key's hash.
        key_hash: u64,
    },
}

/// A request that was refused before it became a command.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Refusal {
    /// Subject after binding.
    pub actor: String,
    /// `peers.drain`
    pub action: String,
    /// `peer/p1`, or empty if the request has no target.
    pub target: String,
    /// The error code.
    pub code: String,
    /// The id of the request.
    pub request_id: String,
    /// `h3`, `h2` or `h1`.
    pub transport: String,
    /// The node that refused.
    pub node: NodeId,
    /// Its wall clock, ms since 1970.
    pub refused_wall_ms: u64,
}

/// The result of importing one unit.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum ImportVerdict {
    /// The write was redone.
    Redone,
    /// The mesh already has the write's effect.
    AlreadyApplied,
    /// The unit changed nothing, came from a controller, or is a join, a leave or the binding of a store.
    NoWrite,
    /// An earlier, interrupted import processed the unit.
    ProcessedEarlier,
    /// Writes of this kind are never redone automatically.
    Unsupported,
    /// The record has changed since the original write.
    Conflict,
    /// An approval rule covers the write.
    NeedsApproval,
    /// The write's handler rejects it now.
    Rejected,
}

impl ImportVerdict {
    /// Returns true if an operator has to redo the write by hand.
    #[must_use]
    pub const fn needs_operator(self) -> bool {
        match self {
            Self::Redone | Self::AlreadyApplied | Self::NoWrite | Self::ProcessedEarlier => false,
            Self::Unsupported | Self::Conflict | Self::NeedsApproval | Self::Rejected => true,
        }
    }

    /// Describes the verdict.
    #[must_use]
    pub const fn detail(self) -> &'static str {
        match self {
            Self::Redone => "redone",
            Self::AlreadyApplied => "already applied",
            Self::NoWrite => "nothing to redo",
            Self::ProcessedEarlier => "processed by an earlier import",
            Self::Unsupported => "redo by hand: writes of this kind are not imported",
            Self::Conflict => "redo by hand: the record has changed since",
            Self::NeedsApproval => "redo by hand: it needs approval",
            Self::Rejected => "redo by hand: the mesh rejects it now",
        }
    }
}
