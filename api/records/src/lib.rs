//! Converts state machine records to API messages. Nodes use it for responses, and clients use it to verify audit
//! records against their canonical bytes.
//!
//! This is the only translation from [`statemachine`] to [`proto`]. It must not contain requests, errors or IO.

mod approval;
mod audit;
mod cluster;
mod config;
mod namespace;
mod operation;
mod peer;
mod rebalance;
mod revocation;
mod shard;
pub mod tail;
mod topology;

use std::collections::BTreeMap;

use prost_types::Timestamp;
use statemachine::{MeshState, record::Checkpoint};

pub use approval::{approval, approvers, has_status};
pub use audit::{audit, change, record, unit_record, unit_record_without_changes};
pub use cluster::{cluster, cluster_phase};
pub use config::{ADDRESS_UNIT, TEXT_UNIT, UNKNOWN_UNIT, choice, config, setting_text};
pub use namespace::{hand_off, namespace, namespace_phase, ownership};
pub use operation::{is_in_state, operation};
pub use peer::{peer, peer_status};
pub use rebalance::{guardrail, peer_load, plan, plan_head, plan_state, rebalancer};
pub use revocation::revocation;
pub use shard::{hash_range, shard, shard_status};

/// Converts milliseconds since 1970 to a timestamp.
#[must_use]
pub fn time(wall_ms: u64) -> Timestamp {
    let nanos = (wall_ms % 1000) * 1_000_000;
    Timestamp {
        seconds: i64::try_from(wall_ms / 1000).unwrap_or(i64::MAX),
        nanos: i32::try_from(nanos).unwrap_or_default(),
    }
}

/// Converts milliseconds to a duration.
#[must_use]
pub fn duration(ms: u64) -> prost_types::Duration {
    let nanos = (ms % 1000) * 1_000_000;
    prost_types::Duration {
        seconds: i64::try_from(ms / 1000).unwrap_or(i64::MAX),
        nanos: i32::try_from(nanos).unwrap_or_default(),
    }
}

/// Converts a duration of the contract. Returns `None` if its seconds or its nanoseconds are negative.
#[must_use]
pub fn checked_duration(given: prost_types::Duration) -> Option<std::time::Duration> {
    if given.seconds < 0 || given.nanos < 0 {
        return None;
    }
    given.try_into().ok()
}

/// Converts a signed checkpoint, and adds the signer's certificate.
#[must_use]
pub fn checkpoint(mesh: &MeshState, checkpoint: &Checkpoint) -> proto::v1::AuditCheckpoint {
    let chain = mesh.certificate(checkpoint.certificate);
    let (certificate, intermediates) = split_chain(chain.map(|found| found.der.as_slice()).unwrap_or_default());
    proto::v1::AuditCheckpoint {
        revision: checkpoint.revision.0,
        hash: checkpoint.hash.to_string(),
        node: checkpoint.node.to_string(),
        certificate: certificate.to_vec(),
        signature: checkpoint.signature.clone(),
        recorded_revision: checkpoint.meta.changed.revision.0,
        intermediates: (!intermediates.is_empty()).then(|| intermediates.to_vec()),
    }
}

/// Splits concatenated certificates after the first. Each is a DER sequence, whose header has its length.
fn split_chain(chain: &[u8]) -> (&[u8], &[u8]) {
    let length = match *chain {
        [0x30, 0x81, length, ..] => 3 + usize::from(length),
        [0x30, 0x82, high, low, ..] => 4 + usize::from(u16::from_be_bytes([high, low])),
        _ => chain.len(),
    };
    chain.split_at(length.min(chain.len()))
}

/// Returns, for each cluster, the sequence number of its last write that the state contains.
#[must_use]
pub fn version_vector(mesh: &MeshState) -> BTreeMap<String, u64> {
    mesh.version_vector()
        .map(|(cluster, _, sequence)| (cluster.to_string(), sequence))
        .collect()
}
