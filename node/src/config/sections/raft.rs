//! `[raft]`: the node-to-node listener, and the timing and limits of consensus.

use std::net::{Ipv4Addr, SocketAddr};

use crate::config::settings::{section, within};

section! {
    /// Consensus between the nodes of the cluster.
    pub struct Raft {
        /// Address and port of the node-to-node listener. It accepts only nodes of this cluster.
        listen: SocketAddr = (Ipv4Addr::LOCALHOST, 7501);
        /// The `host:port` at which other nodes reach this listener. If unset, the address in `mesh.members` is used.
        advertise: Option<String> = None => within(3, 261);
        /// Interval between the leader's heartbeats.
        heartbeat_interval_ms: u64 = 50_u64 => within(10, 10_000);
        /// Lower bound of the random election timeout. A follower that hears no leader first waits out the leader's
        /// lease, then the election timeout.
        election_timeout_min_ms: u64 = 200_u64 => within(50, 60_000);
        /// Upper bound of the random election timeout, and the duration of the leader's lease. Both waits grow with the
        /// measured round trip, so the defaults suit near and distant nodes.
        election_timeout_max_ms: u64 = 400_u64 => within(50, 120_000);
        /// Let the leader serve linearizable reads under its lease, without contacting a quorum. Assumes that, within
        /// one lease, no two nodes' clocks drift apart by more than half of `election_timeout_min_ms`.
        lease_reads: bool = false;
        /// Maximum number of linearizable reads that wait for the next quorum round.
        reads_waiting_max: u64 = 16_384_u64 => within(16, 1_000_000);
        /// Maximum concurrent proposals on the leader. Further proposals get `resource_exhausted`.
        proposals_in_flight_max: u64 = 8_192_u64 => within(16, 1_000_000);
        /// Maximum total size of concurrent proposals. Further proposals get `resource_exhausted`.
        proposals_in_flight_bytes_max: u64 = 67_108_864_u64 => within(16_777_216, 4_294_967_296);
        /// Maximum size of one log entry.
        entry_bytes_max: u64 = 2_097_152_u64 => within(1_114_112, 16_777_216);
        /// Number of log entries between two compactions of the log.
        snapshot_entries: u64 = 100_000_u64 => within(100, 100_000_000);
        /// Number of entries that a compaction keeps for slightly lagging followers.
        log_entries_kept: u64 = 20_000_u64 => within(0, 100_000_000);
        /// Minimum number of entries that one compaction removes.
        log_purge_entries_min: u64 = 10_000_u64 => within(1, 100_000_000);
        /// Maximum size of the log while compaction is suspended for a node that is being rebuilt from a snapshot. That
        /// node needs all entries since the snapshot began. Above this size, or if disk space is low, the log is
        /// compacted and the node needs another snapshot.
        rebuild_log_bytes_max: u64 = 4_294_967_296_u64 => within(0, 1_099_511_627_776);
        /// Maximum number of entries sent to a follower in one request.
        append_entries_max: u64 = 1_024_u64 => within(1, 65_536);
        /// Maximum size of one message between nodes.
        frame_bytes_max: u64 = 16_777_216_u64 => within(2_097_152, 134_217_728);
        /// Size of one snapshot chunk.
        snapshot_chunk_bytes: u64 = 524_288_u64 => within(4_096, 1_048_576);
        /// Rate limit for sending a snapshot to one node. A higher rate rebuilds the node sooner, but takes more CPU
        /// and disk from clients.
        snapshot_bytes_per_s: u64 = 33_554_432_u64 => within(1_048_576, 4_294_967_296);
        /// Maximum open connections on the listener.
        connections_max: u64 = 256_u64 => within(8, 65_536);
        /// Timeout for connecting to another node, including mutual authentication.
        connect_timeout_ms: u64 = 3_000_u64 => within(50, 60_000);
        /// Timeout for a vote, read index or append request. It grows with the measured round trip.
        request_timeout_ms: u64 = 1_000_u64 => within(50, 60_000);
        /// Timeout for sending one message.
        write_timeout_ms: u64 = 5_000_u64 => within(50, 600_000);
        /// Timeout for the response to one snapshot chunk.
        snapshot_chunk_timeout_ms: u64 = 10_000_u64 => within(100, 600_000);
        /// Timeout for verifying and installing a received snapshot.
        snapshot_install_timeout_ms: u64 = 120_000_u64 => within(1_000, 3_600_000);
        /// Interval between checkups, in which the leader compares the nodes' clocks and state digests.
        checkup_interval_ms: u64 = 2_000_u64 => within(50, 600_000);
        /// A connection that is silent for this long is closed.
        idle_timeout_ms: u64 = 300_000_u64 => within(1_000, 86_400_000);
    }
}
