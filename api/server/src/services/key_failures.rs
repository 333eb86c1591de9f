//! The failed keys that heartbeats have named, as the API shows them.

use proto::v1;
use serving::{FailedKey, KeyProcesses};
use statemachine::record::format_hash;

use crate::wire::convert;

/// Returns a service's failed keys, newest first.
pub(super) fn newest_first(processes: &KeyProcesses) -> Vec<&FailedKey> {
    let mut named = Vec::from_iter(&processes.named);
    named.sort_by_key(|key| std::cmp::Reverse(key.at_ms));
    named
}

pub(super) fn to_message(key: &FailedKey, now_ms: u64) -> v1::KeyFailure {
    let failure = &key.failure;
    v1::KeyFailure {
        key: failure.key.clone(),
        key_hash: format_hash(failure.hash),
        peer: key.peer.to_string(),
        age: Some(convert::duration(now_ms.saturating_sub(key.at_ms))),
        reason: failure.reason.clone(),
        exit_code: failure.exit_code,
        last_lines: failure.last_lines.clone(),
    }
}

/// Returns the reason of a failure, with the exit code unless the reason names it already.
pub(super) fn describe(key: &FailedKey) -> String {
    let reason = &key.failure.reason;
    match key.failure.exit_code {
        Some(code) if !reason.contains(&format!("code {code}")) => format!("{reason} (exit code {code})"),
        Some(_) | None => reason.clone(),
    }
}
