//! Everything that can be asked of a mesh: one command, one handler, one table.
//!
//! To add a mutation: write `handlers/<verb>.rs` with the command's fields and its [`Handler`], and add its name at the
//! end of the table below. The pipeline in `apply.rs` is not edited (docs/adding-a-command.md).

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

/// What a command means to do, before it is known whether it may.
pub trait Handler {
    /// Its name in the audit trail: `peers.drain`.
    fn action(&self) -> &'static str;

    /// The record whose ETag `If-Match` speaks of, and which the audit trail names.
    fn target(&self) -> Option<(Kind, String)>;

    /// The first feature level at which it may be proposed: below it, there may be nodes that cannot read it.
    fn level(&self) -> u32 {
        1
    }

    /// Returns the timeline that the command begins if it takes effect.
    fn new_timeline(&self) -> Option<TimelineId> {
        None
    }

    /// Who has to agree to it beside whoever asks, by the rules as they are now.
    fn approvers(&self, mesh: &MeshState) -> Approvers {
        protection::approvers(mesh, self.action())
    }

    /// Returns true if applying the command takes microseconds, however large the mesh is.
    fn is_quick(&self) -> bool {
        false
    }

    /// Returns true if the change itself is made outside of apply, by the node that proposes this.
    fn is_made_outside(&self) -> bool {
        false
    }

    /// Returns true if another member may carry it to the leader with no more than its own word for who asks. Such a
    /// command takes rights away, or only adds to the audit trail.
    fn is_carried(&self) -> bool {
        false
    }

    /// What the audit trail names where there is no one record to name: `peers/zone=a`.
    fn subject(&self) -> String {
        String::new()
    }

    /// The rules that [`Handler::validate`] states, in the order in which it looks at them.
    fn rules(&self) -> &'static [&'static Rule] {
        &[]
    }

    /// Decides. Reads the state, changes nothing, and needs nothing else: the same view gives the same answer on
    /// every node.
    ///
    /// # Errors
    /// Why it may not be done.
    fn validate(&self, view: &View<'_>) -> Result<Effects, Rejection>;
}

/// What a handler may look at.
pub struct View<'a> {
    /// The mesh as it is before the command.
    pub mesh: &'a MeshState,
    /// The position that the command takes.
    pub position: Position,
    /// The leader's clocks; mesh time is the one that apply settled on.
    pub stamp: Stamp,
    /// Who asks, and why.
    pub origin: &'a Origin,
    /// Where somebody wants to see the checks.
    pub checks: Option<&'a Checks>,
}

/// What a command does. Versions and times of the records are stamped by apply.
#[derive(Debug, Default, Clone, PartialEq, Eq)]
pub struct Effects {
    /// Records to put in place.
    pub puts: Vec<Record>,
    /// Records to take away.
    pub deletes: Vec<(Kind, String)>,
    /// What to tell observers.
    pub events: Vec<Event>,
}

impl Effects {
    /// Everything is as asked already.
    #[must_use]
    pub fn unchanged() -> Self {
        Self::default()
    }

    /// Puts a record in place.
    #[must_use]
    pub fn put(mut self, record: Record) -> Self {
        self.puts.push(record);
        self
    }

    /// Takes a record away.
    #[must_use]
    pub fn delete(mut self, kind: Kind, id: impl Into<String>) -> Self {
        self.deletes.push((kind, id.into()));
        self
    }

    /// Both: first these, then the others.
    #[must_use]
    pub fn and(mut self, more: Self) -> Self {
        self.puts.extend(more.puts);
        self.deletes.extend(more.deletes);
        self.events.extend(more.events);
        self
    }

    /// Tells observers.
    #[must_use]
    pub fn event(mut self, event: Event) -> Self {
        self.events.push(event);
        self
    }
}

macro_rules! table {
    ($($(#[$only:meta])* $name:ident),* $(,)?) => {
        /// Everything that can be asked of a mesh. The order is part of the encoding: add at the end, remove nothing.
        #[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
        pub enum Command {
            $(
                $(#[$only])*
                #[doc = concat!("See [`", stringify!($name), "`].")]
                $name($name),
            )*
        }

        impl Command {
            /// The command's handler.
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
