//! The failing shards that a heartbeat names.

use proto::v1::{self, shard_failure::Call};
use statemachine::{
    NamespaceId,
    presence::{FAILURE_CHARS_MAX, FAILURES_MAX, ShardCall, ShardFailure},
    record::ShardId,
};

/// Drops invalid and surplus entries instead of refusing them: a failing shard must not cost the peer its lease.
pub(super) fn parse(failures: Vec<v1::ShardFailure>) -> Vec<ShardFailure> {
    let parsed = failures.into_iter().filter_map(|failure| {
        let call = match failure.call() {
            Call::Unspecified => return None,
            Call::Prepare => ShardCall::Prepare,
            Call::Start => ShardCall::Start,
            Call::Stop => ShardCall::Stop,
        };
        let id = ShardId {
            namespace: NamespaceId::new(&failure.namespace).ok()?,
            index: failure.shard,
        };
        let error = printable(&failure.error);
        Some(ShardFailure { id, call, error })
    });
    parsed.take(FAILURES_MAX).collect()
}

/// Shortens a peer's message, and removes its control characters.
pub(in crate::services) fn printable(text: &str) -> String {
    let chars = text.chars().map(|c| if c.is_control() { ' ' } else { c });
    chars.take(FAILURE_CHARS_MAX).collect()
}
