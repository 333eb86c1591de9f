//! The replicated state machine of a mesh.
//!
//! This crate defines the mesh's state and all rules about it. That includes records, commands, rejections, events, the
//! audit chain, the idempotency table, the digest, planners and the storage codec.
//!
//! It must not contain IO, clocks, randomness, floats, unordered maps or tasks. The same entries in the same order must
//! produce the same state on every node. It depends on neither Raft nor any wire format but its own codec.
//!
//! Start reading at [`command`], then [`apply`].

pub mod audit;
pub mod backup;
pub mod check;
pub mod clock;
pub mod cluster;
pub mod codec;
pub mod digest;
pub mod load;
pub mod plan;
pub mod presence;
pub mod protection;
pub mod rebalance;
pub mod record;
pub mod rows;
pub mod seed;
pub mod selector;
pub mod staging;
pub mod strategy;

mod apply;
mod command;
mod entry;
mod event;
mod handlers;
mod idempotency;
mod ids;
mod position;
mod rejection;
mod role;
mod state;
mod term;
mod unit;

pub use self::{
    apply::{
        ApplyOutcome, ApplyOutput, CHANGES_MAX, UNIT_BYTES_MAX, apply, apply_offline, dry_run, preview, target_of,
    },
    check::{Check, Checks, Preview, Rule},
    cluster::ClusterState,
    command::{Command, Effects, Handler, View},
    entry::{
        Batch, BatchItem, Conditions, Entry, Idempotency, Origin, Proposal, Replicated, ReplicationRefused, Request,
        Stamp,
    },
    event::{Event, Refusal},
    handlers::*,
    ids::{
        ApprovalId, ClusterId, Epoch, Hash, ID_BYTES_MAX, InvalidId, MeshId, NamespaceId, NodeId, OperationId, PeerId,
        PlanId, Revision, ServiceId, TimelineId,
    },
    position::{Etag, Position, Timeline},
    record::Record,
    rejection::{CODES as REJECTION_CODES, Rejection, percent},
    role::{Inactivity, Role},
    state::{LoadError, Loader, MeshState, Mismatch, PeersByStatus, RECENT_MAX, RevisionHashes, RowScrubber, State},
    term::{Term, next_epoch},
    unit::{Change, Outcome, RecordedUnit, Unit},
};
