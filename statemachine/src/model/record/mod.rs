//! The records that make up mesh state.
//!
//! Most kinds are defined in `model/kinds/`, below the commands and rejections that name them.

mod approval;
mod stored;
mod validate;

use std::sync::Arc;

use serde::{Deserialize, Serialize};

pub use self::approval::Approval;
use self::stored::Stored;
pub(crate) use self::validate::check_endpoint;
pub use super::{
    kinds::*,
    labels::{check_attribute_key, check_attributes},
};
use crate::codec::{self, Format};

/// One record of any kind.
///
/// It is encoded as `Stored`, so that fields of later feature levels do not change the bytes of earlier ones.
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
    /// The leader's observations of a namespace.
    Observations(Arc<Observations>),
    /// The recent reports of unsaved changes in a namespace.
    Unsaved(Arc<Unsaved>),
    /// The latest period in which no leader watched the owners.
    Unwatched(Arc<Unwatched>),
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
            Self::Observations(_) => Kind::Observations,
            Self::Unsaved(_) => Kind::Unsaved,
            Self::Unwatched(_) => Kind::Unwatched,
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
            Self::Observations(observed) => observed.namespace.to_string(),
            Self::Unsaved(unsaved) => unsaved.namespace.to_string(),
            Self::Unwatched(_) => Unwatched::ID.to_owned(),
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
            Self::Observations(record) => &record.meta,
            Self::Unsaved(record) => &record.meta,
            Self::Unwatched(record) => &record.meta,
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
            Self::Observations(record) => Arc::make_mut(record).meta = meta,
            Self::Unsaved(record) => Arc::make_mut(record).meta = meta,
            Self::Unwatched(record) => Arc::make_mut(record).meta = meta,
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
