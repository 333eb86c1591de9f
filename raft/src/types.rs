//! The type parameters of openraft, and their encodings. Only [`Endpoint`] leaves the crate.

pub(crate) mod entry;
mod ids;
mod payload;
mod rows;

use openraft::rt::deterministic_rng::DeterministicRng;
use openraft_rt_tokio::TokioRuntime;

pub use ids::Endpoint;
pub(crate) use ids::{CommittedLeaderId, LogId, Membership, StoredMembership, Vote, log_id};
pub(crate) use payload::{Command, Payload, Reply};
pub(crate) use rows::{LogIdRow, MembershipRow, NUMBER_MAX, StoredMembershipRow, VoteRow};

/// Tokio, with all randomness derived from one seed, so that simulations are reproducible. In production the seed is
/// random.
pub(crate) type Runtime = DeterministicRng<TokioRuntime>;

openraft::declare_raft_types!(
    /// openraft's type parameters.
    pub TypeConfig:
        D = Command,
        R = Reply,
        NodeId = u64,
        Node = Endpoint,
        LeaderId = ids::LeaderId,
        Entry = entry::LogEntry,
        AsyncRuntime = Runtime,
);

pub(crate) type SnapshotMeta = openraft::type_config::alias::SnapshotMetaOf<TypeConfig>;
