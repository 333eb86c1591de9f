//! The process's limit of open files. Every TCP connection uses one, and a store that cannot open a file stops the node.

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

use crate::config::Config;

/// Allowance for listeners, logs, audit files, backups, and the connections that are exempt from the limits.
const OTHER_FILES: u64 = 512;

/// Raises the limit of open files to what `config` needs. Returns the number of API connections that then fit.
pub(crate) fn reserve(config: &Config) -> u64 {
    let (wanted, others) = (config.limits.connections_max, other_files(config));
    let Rlimit { current, maximum } = getrlimit(Resource::Nofile);
    let needed = (wanted + others).min(maximum.unwrap_or(u64::MAX));
    let mut limit = current.unwrap_or(u64::MAX);
    let current = Some(needed);
    if limit < needed && setrlimit(Resource::Nofile, Rlimit { current, maximum }).is_ok() {
        limit = needed;
    }
    let fitting = connections_within(limit, others).min(wanted);
    if fitting < wanted {
        tracing::info!(
            connections = fitting,
            open_files_limit = limit,
            open_files_needed = wanted + others,
            "the limit of open files allows fewer connections than `limits.connections_max`"
        );
    }
    fitting
}

/// Returns the most files that the node opens beside its API connections.
fn other_files(config: &Config) -> u64 {
    // There are two stores and two listeners, and node-to-node connections go both ways.
    2 * (config.storage.open_files_max + config.tls.handshakes_max + config.raft.connections_max) + OTHER_FILES
}

/// Connections get at least half of a low limit, because the other files seldom all reach their maximum.
fn connections_within(limit: u64, others: u64) -> u64 {
    limit.saturating_sub(others).max(limit / 2)
}
