//! The table of all mesh commands. The files beside it define the commands' fields, by subject.
//!
//! To add a mutation, define its struct and append its name to the table. Then implement [`Handler`](crate::Handler) for
//! it in `handlers/`. The pipeline in `apply.rs` needs no change (docs/internals/adding-a-command.md).

mod access;
mod drains;
mod keys;
mod mesh;
mod namespaces;
mod nodes;
mod peers;
mod plans;
mod regions;
mod shards;

use serde::{Deserialize, Serialize};

pub use self::{
    access::*, drains::*, keys::*, mesh::*, namespaces::*, nodes::*, peers::*, plans::*, regions::*, shards::*,
};

/// Passes the names of all commands to a macro. The order is part of the encoding: append, and never remove a name.
macro_rules! with_commands {
    ($consumer:ident) => {
        $consumer! {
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
            // Feature level 4.
            JoinPeerWithLease,
            ReportCrash,
            EndRestartWaits,
            BeginLimitedSession,
            LimitedChange,
            CreateElasticNamespace,
            SetElasticPolicy,
            JoinPeerWithRanges,
            SplitShard,
            MergeShards,
            SetReaders,
            // Feature level 5.
            ObserveServing,
            // Feature level 6.
            CreateNamespaceWithRules,
            SetNamespaceRules,
            JoinPeerWithRules,
            CreateMeshSecret,
            ReportUnsaved,
            RecordUnwatched,
            SetConfigWithTickets,
            // Feature level 7.
            BindStore,
            ForgetStore,
            CompactArchivedHistory,
            RestartKey,
            StopKey,
        }
    };
}
pub(crate) use with_commands;

macro_rules! define_command {
    ($($name:ident),* $(,)?) => {
        /// A mesh command.
        #[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
        pub enum Command {
            $(
                #[doc = concat!("See [`", stringify!($name), "`].")]
                $name($name),
            )*
        }

        $(
            impl From<$name> for Command {
                fn from(command: $name) -> Self {
                    Self::$name(command)
                }
            }
        )*
    };
}

with_commands!(define_command);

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
