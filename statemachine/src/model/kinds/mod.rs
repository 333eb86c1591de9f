//! The kinds of record and their fields. They are plain data, and `record` re-exports them.

mod approval;
mod attributes;
mod certificate;
mod checkpoint;
mod cluster;
mod config;
mod guardrail;
mod joined;
mod mesh;
mod namespace;
mod observations;
mod operation;
mod peer;
mod plan;
mod plan_body;
mod rebalance_policy;
mod rebalancer;
mod request_rules;
mod revocation;
mod session;
mod shard;
mod ticket_rule;
mod topology;
mod unsaved;
mod unwatched;
mod weights;

use serde::{Deserialize, Serialize};
pub use statemachine_rules::range::{HashRange, format_hash, parse_hash};

pub(crate) use self::request_rules::StoredRules;
pub use self::{
    approval::{ApprovalState, Approvers, Decision, ReadVersion, Scope},
    attributes::Attributes,
    certificate::Certificate,
    checkpoint::Checkpoint,
    cluster::{Cluster, ClusterPhase, ClusterSpec, Fencing, PRIORITY_DEFAULT, PRIORITY_MAX},
    config::{Config, DEFINITIONS, Definition, Overrides, Settings, Unit as SettingUnit, definition},
    guardrail::{Guardrail, GuardrailRule, duration_text},
    joined::{JoinedProcess, Recovery},
    mesh::{Mesh, MeshSecret},
    namespace::{
        DeclaredLease, Elastic, HandOff, Namespace, NamespacePhase, NamespacePolicy, NamespaceSpec, Ownership,
        ReshapeTarget, StrategyKind,
    },
    observations::{Cause, Observation, Observations, OutageStart, PastOutage},
    operation::{
        Deadline, Operation, OperationKind, OperationOptions, OperationState, Phase, SelectedPeer, SelectedState,
        Selection, Step,
    },
    peer::{ATTRIBUTES_MAX, Health, Peer, PeerSpec, PeerStatus, WEIGHT_DEFAULT, WEIGHT_MAX},
    plan::{
        Execution, MoveFailure, MoveState, Plan, PlanApproval, PlanEnd, PlanProgress, PlanPurpose, PlanState, PlanVerb,
        SkipReason, Staleness,
    },
    plan_body::{LoadUnit, MoveReason, PeerShare, PlanBody, PlanBodyRecord, PlannedMove},
    rebalance_policy::{RebalanceMode, RebalancePolicy},
    rebalancer::{Findings, Newcomer, Outlier, Rebalancer, RebalancerState},
    request_rules::{DeclaredRules, PeerRules},
    revocation::Revocation,
    session::{Session, SessionScope},
    shard::{FencingToken, Move, MoveCause, MoveStep, Shard, ShardId, ShardStatus},
    ticket_rule::TicketRule,
    topology::{
        EnrolledCluster, Failover, FailoverStep, HistoryHold, TailImport, Topology, Voter, VoterConfig, VoterVersion,
    },
    unsaved::{Unsaved, UnsavedOnPeer},
    unwatched::{Unwatched, UnwatchedPeriod},
    weights::{EXTRA_WEIGHT, EXTRA_WEIGHTS_MAX, weighted_scorer, weighted_telemetry},
};
use crate::{Etag, Position};

/// The version and timestamps of a record. Apply sets them; handlers never do.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Meta {
    /// Counts the changes of the record, from 1.
    pub version: u64,
    /// The position at which the record was created.
    pub created: Position,
    /// The position of its last change.
    pub changed: Position,
    /// The leader's wall clock at creation, in ms since 1970. For display.
    pub created_wall_ms: u64,
    /// The leader's wall clock at the last change, in ms since 1970. For display.
    pub changed_wall_ms: u64,
}

impl Meta {
    /// Returns the record's ETag.
    #[must_use]
    pub fn etag(&self) -> Etag {
        Etag(self.changed)
    }
}

/// The kinds of record. The discriminant is the first byte of a record's key on disk, and is never reused.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[repr(u8)]
pub enum Kind {
    /// The mesh itself: one record.
    Mesh = 1,
    /// A peer.
    Peer = 2,
    /// An operation.
    Operation = 3,
    /// A signed checkpoint of the audit chain.
    Checkpoint = 4,
    /// A cluster's descriptor.
    Cluster = 5,
    /// The settings: one record.
    Config = 6,
    /// A certificate that signed audit checkpoints.
    Certificate = 7,
    /// A request that was staged for approval.
    Approval = 8,
    /// A browser session.
    Session = 9,
    /// A namespace.
    Namespace = 10,
    /// A shard of a namespace.
    Shard = 11,
    /// The head of a rebalance plan.
    Plan = 12,
    /// The moves of a rebalance plan.
    PlanBody = 13,
    /// The state of the rebalancer's controller.
    Rebalancer = 14,
    /// The replication state: at most one record.
    Topology = 15,
    /// The revocation of a subject's credentials.
    Revocation = 16,
    /// The leader's observations of a namespace.
    Observations = 17,
    /// The recent reports of unsaved changes in a namespace.
    Unsaved = 18,
    /// The latest period in which no leader watched the owners: at most one record.
    Unwatched = 19,
}

impl Kind {
    /// Returns the kind's name, as in `peer/p1`.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Mesh => "mesh",
            Self::Peer => "peer",
            Self::Operation => "operation",
            Self::Checkpoint => "checkpoint",
            Self::Cluster => "cluster",
            Self::Config => "config",
            Self::Certificate => "certificate",
            Self::Approval => "approval",
            Self::Session => "session",
            Self::Namespace => "namespace",
            Self::Shard => "shard",
            Self::Plan => "rebalance-plan",
            Self::PlanBody => "rebalance-plan-body",
            Self::Rebalancer => "rebalancer",
            Self::Topology => "topology",
            Self::Revocation => "revocation",
            Self::Observations => "observations",
            Self::Unsaved => "unsaved",
            Self::Unwatched => "unwatched",
        }
    }
}

/// Formats an audit target from a kind and an id: `peer/p1`.
#[must_use]
pub fn target_of(kind: Kind, id: &str) -> String {
    [kind.as_str(), "/", id].concat()
}
