//! The records that make up mesh state.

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
mod operation;
mod peer;
mod plan;
mod plan_body;
mod rebalance_policy;
mod rebalancer;
mod revocation;
mod session;
mod shard;
mod stored;
mod topology;
mod weights;

use std::sync::Arc;

use serde::{Deserialize, Serialize};

pub(crate) use self::peer::check_endpoint;
use self::stored::Stored;
pub use self::{
    approval::{Approval, ApprovalState, Approvers, Decision, ReadVersion, Scope},
    attributes::Attributes,
    certificate::Certificate,
    checkpoint::Checkpoint,
    cluster::{Cluster, ClusterPhase, ClusterSpec, Fencing, PRIORITY_DEFAULT},
    config::{
        Config, DEFINITIONS, Definition, FORMER_NAMES, Overrides, Settings, Unit as SettingUnit, definition,
        stored_definition,
    },
    guardrail::{Guardrail, GuardrailRule, duration_text},
    joined::JoinedProcess,
    mesh::Mesh,
    namespace::{
        HandOff, Namespace, NamespacePhase, NamespacePolicy, NamespaceSpec, Ownership, ReshapeTarget, StrategyKind,
    },
    operation::{
        Deadline, Operation, OperationKind, OperationOptions, OperationState, Phase, SelectedPeer, SelectedState,
        Selection, Step,
    },
    peer::{ATTRIBUTES_MAX, Health, Peer, PeerSpec, PeerStatus, WEIGHT_DEFAULT, check_attribute_key, check_attributes},
    plan::{
        Execution, MoveFailure, MoveState, Plan, PlanApproval, PlanEnd, PlanProgress, PlanPurpose, PlanState, PlanVerb,
        SkipReason, Staleness,
    },
    plan_body::{LoadUnit, MoveReason, PeerShare, PlanBody, PlanBodyRecord, PlannedMove},
    rebalance_policy::{RebalanceMode, RebalancePolicy},
    rebalancer::{Findings, Newcomer, Outlier, Rebalancer, RebalancerState},
    revocation::Revocation,
    session::{Session, SessionScope},
    shard::{FencingToken, Move, MoveCause, MoveStep, Shard, ShardId, ShardStatus},
    topology::{
        EnrolledCluster, Failover, FailoverStep, HistoryHold, TailImport, Topology, Voter, VoterConfig, VoterVersion,
    },
    weights::{EXTRA_WEIGHT, EXTRA_WEIGHTS_MAX, weighted_scorer},
};
use crate::{
    Etag, Position,
    codec::{self, Format},
};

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
        }
    }
}

/// One record of any kind.
///
/// It is encoded as [`Stored`], so that fields of later feature levels do not change the bytes of earlier ones.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(into = "Stored", try_from = "Stored")]
pub enum Record {
    /// The mesh itself.
    Mesh(Arc<Mesh>),
    /// A peer.
    Peer(Arc<Peer>),
    /// An operation.
    Operation(Arc<Operation>),
    /// A signed checkpoint of the audit chain.
    Checkpoint(Arc<Checkpoint>),
    /// A cluster's descriptor.
    Cluster(Arc<Cluster>),
    /// The settings.
    Config(Arc<Config>),
    /// A certificate that signed audit checkpoints.
    Certificate(Arc<Certificate>),
    /// A request that was staged for approval.
    Approval(Arc<Approval>),
    /// A browser session.
    Session(Arc<Session>),
    /// A namespace.
    Namespace(Arc<Namespace>),
    /// A shard of a namespace.
    Shard(Arc<Shard>),
    /// The head of a rebalance plan.
    Plan(Arc<Plan>),
    /// The moves of a rebalance plan.
    PlanBody(Arc<PlanBodyRecord>),
    /// The state of the rebalancer's controller.
    Rebalancer(Arc<Rebalancer>),
    /// The replication state.
    Topology(Arc<Topology>),
    /// The revocation of a subject's credentials.
    Revocation(Arc<Revocation>),
}

impl Record {
    /// Returns the record's kind.
    #[must_use]
    pub fn kind(&self) -> Kind {
        match self {
            Self::Mesh(_) => Kind::Mesh,
            Self::Peer(_) => Kind::Peer,
            Self::Operation(_) => Kind::Operation,
            Self::Checkpoint(_) => Kind::Checkpoint,
            Self::Cluster(_) => Kind::Cluster,
            Self::Config(_) => Kind::Config,
            Self::Certificate(_) => Kind::Certificate,
            Self::Approval(_) => Kind::Approval,
            Self::Session(_) => Kind::Session,
            Self::Namespace(_) => Kind::Namespace,
            Self::Shard(_) => Kind::Shard,
            Self::Plan(_) => Kind::Plan,
            Self::PlanBody(_) => Kind::PlanBody,
            Self::Rebalancer(_) => Kind::Rebalancer,
            Self::Topology(_) => Kind::Topology,
            Self::Revocation(_) => Kind::Revocation,
        }
    }

    /// Returns the record's id within its kind.
    #[must_use]
    pub fn id(&self) -> String {
        match self {
            Self::Mesh(mesh) => mesh.id.to_string(),
            Self::Peer(peer) => peer.id.to_string(),
            Self::Operation(operation) => operation.id.to_string(),
            Self::Checkpoint(checkpoint) => checkpoint.row_id(),
            Self::Cluster(cluster) => cluster.id.to_string(),
            Self::Config(_) => Config::ID.to_owned(),
            Self::Certificate(certificate) => certificate.id.to_string(),
            Self::Approval(approval) => approval.id.to_string(),
            Self::Session(session) => session.id.to_string(),
            Self::Namespace(namespace) => namespace.id.to_string(),
            Self::Shard(shard) => shard.id.to_string(),
            Self::Plan(plan) => plan.id.to_string(),
            Self::PlanBody(body) => body.id.to_string(),
            Self::Rebalancer(_) => Rebalancer::ID.to_owned(),
            Self::Topology(_) => Topology::ID.to_owned(),
            Self::Revocation(revocation) => revocation.subject.clone(),
        }
    }

    /// Returns the record's version and timestamps.
    #[must_use]
    pub fn meta(&self) -> &Meta {
        match self {
            Self::Mesh(record) => &record.meta,
            Self::Peer(record) => &record.meta,
            Self::Operation(record) => &record.meta,
            Self::Checkpoint(record) => &record.meta,
            Self::Cluster(record) => &record.meta,
            Self::Config(record) => &record.meta,
            Self::Certificate(record) => &record.meta,
            Self::Approval(record) => &record.meta,
            Self::Session(record) => &record.meta,
            Self::Namespace(record) => &record.meta,
            Self::Shard(record) => &record.meta,
            Self::Plan(record) => &record.meta,
            Self::PlanBody(record) => &record.meta,
            Self::Rebalancer(record) => &record.meta,
            Self::Topology(record) => &record.meta,
            Self::Revocation(record) => &record.meta,
        }
    }

    pub(crate) fn set_meta(&mut self, meta: Meta) {
        match self {
            Self::Mesh(record) => Arc::make_mut(record).meta = meta,
            Self::Peer(record) => Arc::make_mut(record).meta = meta,
            Self::Operation(record) => Arc::make_mut(record).meta = meta,
            Self::Checkpoint(record) => Arc::make_mut(record).meta = meta,
            Self::Cluster(record) => Arc::make_mut(record).meta = meta,
            Self::Config(record) => Arc::make_mut(record).meta = meta,
            Self::Certificate(record) => Arc::make_mut(record).meta = meta,
            Self::Approval(record) => Arc::make_mut(record).meta = meta,
            Self::Session(record) => Arc::make_mut(record).meta = meta,
            Self::Namespace(record) => Arc::make_mut(record).meta = meta,
            Self::Shard(record) => Arc::make_mut(record).meta = meta,
            Self::Plan(record) => Arc::make_mut(record).meta = meta,
            Self::PlanBody(record) => Arc::make_mut(record).meta = meta,
            Self::Rebalancer(record) => Arc::make_mut(record).meta = meta,
            Self::Topology(record) => Arc::make_mut(record).meta = meta,
            Self::Revocation(record) => Arc::make_mut(record).meta = meta,
        }
    }

    /// Stamps a shard with the mesh epoch of its change. Other records are unaffected.
    pub(crate) fn set_epoch(&mut self, epoch: crate::Epoch) {
        if let Self::Shard(record) = self {
            Arc::make_mut(record).mesh_epoch = epoch;
        }
    }

    /// Returns the canonical bytes at a feature level, which are stored, hashed and compared.
    #[must_use]
    pub fn encode(&self, level: u32) -> Vec<u8> {
        codec::encode_at(level, Format::Record, self)
    }
}
