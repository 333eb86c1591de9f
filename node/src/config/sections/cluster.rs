//! `[node]` and `[mesh]`: this node's identity and its cluster.

use std::path::PathBuf;

use super::INTEGER_MAX;
use crate::config::settings::{required, section, within};
use crate::config::value::Tables;

section! {
    /// This process.
    pub struct Node {
        /// The node's id in its cluster. Never reuse it for another machine.
        id: u64 = 1_u64 => required().within(1, INTEGER_MAX);
        /// The directory of the node's persistent data. Each node needs its own.
        data_dir: PathBuf = "/var/lib/meshkit" => required();
        /// Declares that this node must be read-only. `meshkit-node join` then refuses an invitation without
        /// that role, and the node warns if its cluster lets it vote.
        read_only: bool = false;
        /// Timeout for a graceful shutdown: transferring leadership, finishing requests and flushing.
        shutdown_timeout_ms: u64 = 10_000_u64 => within(100, 600_000);
    }
}

section! {
    /// The mesh and the cluster that this node belongs to.
    pub struct Mesh {
        /// The mesh's name: `a-z 0-9 . _ -`, at most 64 characters. Part of every certificate.
        id: String = "mesh-1" => required().within(1, 64);
        /// The name of this node's cluster, in the same format as `id`.
        cluster: String = "main" => required().within(1, 64);
        /// The cluster's region, named as peers name theirs. May be empty.
        region: String = "" => within(0, 64);
        /// Delay between the steps of a drain, so that data planes can notice each step.
        drain_settle_ms: u64 = 200_u64 => within(0, 600_000);
        /// The initial nodes of the cluster. Read by `init`, and by a node that has no data yet. After that, the
        /// replicated membership applies.
        members: Tables<Member> = Tables::default() => within(0, 9);
    }
}

section! {
    /// One initial node of the cluster.
    pub struct Member {
        /// The node's `node.id`.
        id: u64 = 1_u64 => required().within(1, INTEGER_MAX);
        /// The `host:port` at which other nodes reach its Raft listener.
        raft: String = "127.0.0.1:7501" => required().within(3, 261);
        /// The `host:port` at which clients and other nodes reach its API.
        api: String = "127.0.0.1:7401" => required().within(3, 261);
    }
}
