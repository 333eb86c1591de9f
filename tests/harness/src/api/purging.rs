//! Helpers for tests in which a node must catch up from a snapshot.

use std::time::Duration;

use super::{load::Load, metrics::counted};
use crate::{Mesh, wait_until};

/// Time limit for writes to purge the logs.
const PURGE_TIMEOUT: Duration = Duration::from_secs(60);

/// Returns a log index from a node's metrics, or 0 if it is absent.
pub fn log_index(mesh: &Mesh, node: u64, at: &str) -> u64 {
    counted(mesh, node, &[&format!("meshkit_raft_log_index{{at=\"{at}\"}} ")])
}

/// Writes until `nodes` have purged `entry`. Purging runs in the background, so a count of writes does not ensure it.
pub fn write_until_purged(mesh: &Mesh, nodes: &[u64], entry: u64) {
    let load = Load::start(mesh);
    let is_purged = || nodes.iter().all(|node| log_index(mesh, *node, "purged") > entry);
    wait_until(PURGE_TIMEOUT, "purged logs", is_purged).unwrap();
    load.end();
}
