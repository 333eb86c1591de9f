//! The table of all mesh commands, and the trait that their handlers implement.
//!
//! To add a mutation, write `handlers/<verb>.rs` with the command's fields and its [`Handler`]. Then append its name to
//! the table below. The pipeline in `apply.rs` needs no change (docs/adding-a-command.md).

use serde::{Deserialize, Serialize};

use crate::handlers::{
    AbortFailover, AdvanceDrainPeers, AdvancePlan, AdvanceReshape, ApprovePlan, ApproveStaged, BeginFailover,
    BeginMoves, BeginSession, CancelPlan, ChangeVoters, CompactHistory, CreateNamespace, CreateNamespaceWithRebalance,
    CreatePlan, CreateServiceNamespace, DeleteNamespace, DrainPeerWithTerms, DrainPeers, EndMoveStep, EndSessions,
    EndStaged, EnrollCluster, ExpireDrain, ExpirePlans, FenceShards, FinishFailover, ForgetPeers, Freeze, HandOver,
    HoldShard, ImportTail, JoinPeer, LeavePeer, LiftRevocation, MoveShard, ObservePeers, PatchPeerSpec, PausePlan,
    PlaceCopies, Reclaim, RecordChange, RecordProgress, RejectPlan, RejectStaged, ReshapeNamespace, ResumePlan,
    RevokeCredentials, RollbackPlan, Seize, SetConfigWithWitness, SetNamespacePolicy, SetRebalancePolicy,
    SetRebalancer, SettleVoters, ShapeNamespace,
};
use crate::{
    Checks, Event, MeshState, Origin, Position, Record, Rejection, Rule, Stamp, TimelineId,
    handlers::{
        AdvanceDrain, ApplyCluster, CancelOperation, ChangeNodes, CheckpointAudit, CordonPeer, DemoteCluster,
        DeregisterPeer, DrainPeer, FinalizeUpgrade, InitMesh, PatchPeer, PromoteCluster, RecordBackup, RecordRefusals,
        RecoverMesh, RegisterPeer, RestoreMesh, RollbackConfig, SetConfig, UncordonPeer, UndrainPeer,
    },
    protection,
    record::{Approvers, Kind},
};

/// Validates a command and computes its effects.
pub trait Handler {
    /// Returns the action's name in the audit trail: `peers.drain`.
    fn action(&self) -> &'static str;

    /// Returns the record that `If-Match` applies to and that the audit trail names.
    fn target(&self) -> Option<(Kind, String)>;

    /// Returns the lowest feature level at which the command may be proposed. Below it, some nodes may be unable to
    /// decode it.
    fn min_feature_level(&self) -> u32 {
        1
    }

    /// Returns the timeline that the command begins if it takes effect.
    fn new_timeline(&self) -> Option<TimelineId> {
        None
    }

    /// Returns the approvals that the current rules require, in addition to the requester.
    fn approvers(&self, mesh: &MeshState) -> Approvers {
        protection::approvers(mesh, self.action())
    }

    /// Returns true if applying the command takes microseconds, however large the mesh is.
    fn is_constant_time(&self) -> bool {
        false
    }

    /// Returns true if the change itself is made outside of apply, by the node that proposes this.
    fn is_applied_by_proposer(&self) -> bool {
        false
    }

    /// Returns true if a member may forward the command to the leader without proof of the requester's identity. Such a
    /// command only removes rights or adds to the audit trail.
    fn allows_unproven_requester(&self) -> bool {
        false
    }

    /// Returns the audit target of a command that has no single target record: `peers/zone=a`.
    fn audit_target(&self) -> String {
        String::new()
    }

    /// Returns the rules that [`Handler::validate`] checks, in order.
    fn rules(&self) -> &'static [&'static Rule] {
        &[]
    }

    /// Computes the command's effects without changing the state. It depends only on the view, so every node gets the
    /// same result.
    ///
    /// # Errors
    /// Returns the rejection if the command is not allowed.
    fn validate(&self, view: &View<'_>) -> Result<Effects, Rejection>;
}

/// The inputs of a handler.
pub struct View<'a> {
    /// The mesh state before the command.
    pub mesh: &'a MeshState,
    /// The position that the command takes.
    pub position: Position,
    /// The leader's clocks. Apply has adjusted the mesh time so that it never decreases.
    pub stamp: Stamp,
    /// The requester and the reason.
    pub origin: &'a Origin,
    /// Collects the checks during a preview.
    pub checks: Option<&'a Checks>,
}

/// The effects of a command. Apply stamps the records' versions and times.
#[derive(Debug, Default, Clone, PartialEq, Eq)]
pub struct Effects {
    /// Records to insert or replace.
    pub puts: Vec<Record>,
    /// Records to delete.
    pub deletes: Vec<(Kind, String)>,
    /// Events for watchers.
    pub events: Vec<Event>,
}

impl Effects {
    /// Returns empty effects, for a command that changes nothing.
    #[must_use]
    pub fn unchanged() -> Self {
        Self::default()
    }

    /// Inserts or replaces a record.
    #[must_use]
    pub fn put(mut self, record: Record) -> Self {
        self.puts.push(record);
        self
    }

    /// Deletes a record.
    #[must_use]
    pub fn delete(mut self, kind: Kind, id: impl Into<String>) -> Self {
        self.deletes.push((kind, id.into()));
        self
    }

    /// Appends other effects to these.
    #[must_use]
    pub fn and(mut self, more: Self) -> Self {
        self.puts.extend(more.puts);
        self.deletes.extend(more.deletes);
        self.events.extend(more.events);
        self
    }

    /// Emits an event.
    #[must_use]
    pub fn event(mut self, event: Event) -> Self {
        self.events.push(event);
        self
    }
}

macro_rules! table {
    ($($(#[$only:meta])* $name:ident),* $(,)?) => {
        /// A mesh command. The variant order is part of the encoding: append new variants, and never remove one.
        #[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
        pub enum Command {
            $(
                $(#[$only])*
                #[doc = concat!("See [`", stringify!($name), "`].")]
                $name($name),
            )*
        }

        impl Command {
            /// Returns the command's handler.
            #[must_use]
            pub fn handler(&self) -> &dyn Handler {
                match self {
                    $($(#[$only])* Self::$name(handler) => handler,)*
                }
            }
        }

        $(
            $(#[$only])*
            impl From<$name> for Command {
                fn from(command: $name) -> Self {
                    Self::$name(command)
                }
            }
        )*
    };
}

table! {
    InitMesh,
    RegisterPeer,
    PatchPeer,
    DeregisterPeer,
    CordonPeer,
    UncordonPeer,
    DrainPeer,
    UndrainPeer,
    CancelOperation,
    AdvanceDrain,
    CheckpointAudit,
    RecordRefusals,
    ApplyCluster,
    PromoteCluster,
    DemoteCluster,
    SetConfig,
    RollbackConfig,
    FinalizeUpgrade,
    RestoreMesh,
    RecoverMesh,
    RecordBackup,
    // Feature level 2.
    CompactHistory,
    ApproveStaged,
    RejectStaged,
    EndStaged,
    DrainPeerWithTerms,
    DrainPeers,
    AdvanceDrainPeers,
    ExpireDrain,
    BeginSession,
    EndSessions,
    RecordChange,
    CreateNamespace,
    SetNamespacePolicy,
    DeleteNamespace,
    ShapeNamespace,
    ReshapeNamespace,
    AdvanceReshape,
    HoldShard,
    MoveShard,
    BeginMoves,
    EndMoveStep,
    ObservePeers,
    PlaceCopies,
    PatchPeerSpec,
    // Feature level 3.
    ChangeNodes,
    CreatePlan,
    ApprovePlan,
    RejectPlan,
    CancelPlan,
    PausePlan,
    ResumePlan,
    RollbackPlan,
    AdvancePlan,
    ExpirePlans,
    SetRebalancer,
    SetRebalancePolicy,
    CreateNamespaceWithRebalance,
    SetConfigWithWitness,
    EnrollCluster,
    RecordProgress,
    ChangeVoters,
    SettleVoters,
    BeginFailover,
    Freeze,
    AbortFailover,
    HandOver,
    FinishFailover,
    Seize,
    Reclaim,
    ImportTail,
    RevokeCredentials,
    LiftRevocation,
    CreateServiceNamespace,
    JoinPeer,
    LeavePeer,
    FenceShards,
    ForgetPeers,
}

impl Command {
    /// Returns true if the command settles which cluster is active. It runs during a freeze and needs no mesh lease.
    #[must_use]
    pub fn is_role_change(&self) -> bool {
        matches!(
            self,
            Self::HandOver(_) | Self::AbortFailover(_) | Self::Seize(_) | Self::Reclaim(_)
        )
    }
}
