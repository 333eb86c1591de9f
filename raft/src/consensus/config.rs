//! Consensus settings.

use std::time::Duration;

use crate::consensus::reads::ReadMode;
use crate::consensus::{propose, timing};
use crate::runtime::blocking::Threads;
use crate::state::scrub;
use crate::{log, net, state};

/// A node's consensus settings. The defaults suit small, shared machines.
#[derive(Clone, Debug)]
pub struct Config {
    /// Interval between a leader's heartbeats.
    pub heartbeat_interval: Duration,
    /// Lower bound of the random election delay. A follower campaigns after `election_timeout_max` (the leader's lease)
    /// without leader contact, plus this delay. Round trips between distant nodes extend both: see [`timing`].
    pub election_timeout_min: Duration,
    /// Upper bound of the random election delay, and the length of the leader's lease.
    pub election_timeout_max: Duration,
    /// The method of confirming linearizable reads.
    pub reads: ReadMode,
    /// Maximum number of reads queued for the next confirmation round.
    pub reads_waiting: usize,
    /// Number of entries after which the state is flushed, so that the log can be purged.
    pub snapshot_after_entries: u64,
    /// Number of flushed entries that a purge keeps for slightly lagging followers.
    pub keep_entries: u64,
    /// Minimum number of entries per purge.
    pub purge_batch: u64,
    /// Bytes of the log that a cluster keeps while it is not active. It cuts the log at twice this size.
    pub passive_keep_bytes: u64,
    /// Maximum log size, in bytes, while entries are kept for a node that is being rebuilt by snapshot.
    pub rebuild_log_bytes: u64,
    /// Maximum number of entries per append request.
    pub append_entries: u64,
    /// Limits of the log store.
    pub log: log::Limits,
    /// Limits of the state store.
    pub state: state::Limits,
    /// Limits and deadlines of the transport.
    pub net: net::Limits,
    /// Limits on proposals.
    pub proposals: propose::Limits,
    /// Settings of the background check of disk and memory.
    pub scrub: scrub::Settings,
    /// The threading mode.
    pub threads: Threads,
}

impl Default for Config {
    fn default() -> Self {
        Self {
            heartbeat_interval: Duration::from_millis(100),
            election_timeout_min: Duration::from_millis(400),
            election_timeout_max: Duration::from_millis(800),
            reads: ReadMode::default(),
            reads_waiting: 16384,
            snapshot_after_entries: 100_000,
            keep_entries: 20_000,
            purge_batch: 10_000,
            passive_keep_bytes: 128 << 20,
            rebuild_log_bytes: 4 << 30,
            append_entries: 1024,
            log: log::Limits::default(),
            state: state::Limits::default(),
            net: net::Limits::default(),
            proposals: propose::Limits::default(),
            scrub: scrub::Settings::default(),
            threads: Threads::default(),
        }
    }
}

impl Config {
    /// Converts the settings to openraft's configuration.
    pub(crate) fn to_openraft(&self, cluster: &str) -> Result<openraft::Config, String> {
        let ms = |time: Duration| u64::try_from(time.as_millis()).unwrap_or(u64::MAX);
        // openraft's timeouts are fixed at start, so these are only upper bounds. `lead` sends heartbeats and steps
        // down, and `campaign` starts elections. Both use the adaptive timeouts of `timing`.
        let bound = timing::unconfirmed_after_max(self.election_timeout_max);
        openraft::Config {
            cluster_name: cluster.to_owned(),
            heartbeat_interval: ms(bound),
            election_timeout_min: ms(bound) + 1,
            election_timeout_max: ms(bound) + 2,
            enable_elect: false,
            install_snapshot_timeout: ms(self.net.install_timeout),
            snapshot_policy: openraft::SnapshotPolicy::LogsSinceLast(self.snapshot_after_entries),
            replication_lag_threshold: self.snapshot_after_entries.saturating_mul(2),
            // `purge` removes the beginning of the log.
            max_in_snapshot_log_to_keep: u64::MAX,
            max_payload_entries: self.append_entries,
            enable_pre_vote: Some(true),
            // Lets the current leader rebuild a follower whose disk was replaced. This is safe because the follower
            // neither votes nor campaigns until it has recovered.
            allow_log_reversion: Some(true),
            // A restarted leader must not resume its old term. It may have lost entries that followers synced before
            // its own disk did. Its state, and so its read index, may also be behind what it acknowledged.
            enable_leader_restore: Some(false),
            backoff: Some("20ms 50ms 100ms ...500ms".into()),
            ..openraft::Config::default()
        }
        .validate()
        .map_err(|e| e.to_string())
    }
}

impl From<&Config> for timing::ConfiguredTimeouts {
    fn from(config: &Config) -> Self {
        Self {
            heartbeat_interval: config.heartbeat_interval,
            election_timeout_min: config.election_timeout_min,
            election_timeout_max: config.election_timeout_max,
            request_timeout: config.net.request_timeout,
        }
    }
}
