//! Starts replication on a node, and gives the rest of the node access to it.

mod exchange;
mod failover;
mod queries;

use std::sync::Arc;

use raft::env::Clock;
use tokio::task::JoinSet;

use crate::context::Context;
use crate::failover::Failover;
use crate::fencing::{self, Fencing};
use crate::ports::Link;
use crate::stream::Stream;
use crate::tails::Tails;

/// Settings and dependencies that replication needs from its node.
pub struct Config {
    /// API endpoints of any other cluster of the mesh. A new cluster makes its first contact there.
    pub follow: Vec<String>,
    /// The network between clusters.
    pub link: Arc<dyn Link>,
    /// The node's clocks.
    pub clock: Arc<dyn Clock>,
    /// Returns 128 random bits. A mesh of one cluster never calls it.
    pub random: Arc<dyn Fn() -> u128 + Send + Sync>,
    /// Node services for fencing and failover.
    pub host: Arc<dyn fencing::Host>,
}

/// Access to a node's replication. Clones share it.
#[derive(Clone)]
pub struct Handle {
    pub(crate) ctx: Arc<Context>,
    pub(crate) stream: Arc<Stream>,
    pub(crate) tails: Arc<Tails>,
    pub(crate) failover: Arc<Failover>,
}

/// The tasks of a node's replication. Dropping this aborts them.
pub struct Running {
    handle: Handle,
    tasks: JoinSet<()>,
}

impl Running {
    /// Returns a handle.
    pub fn handle(&self) -> Handle {
        self.handle.clone()
    }

    /// Stops the tasks and waits for their end.
    pub async fn stop(mut self) {
        self.tasks.shutdown().await;
    }
}

/// Starts replication. In a mesh of one cluster its tasks set no timer and make no call.
pub fn start(raft: raft::Handle, config: Config) -> Running {
    let ctx = Arc::new(Context {
        raft,
        clock: config.clock,
        link: config.link,
        random: config.random,
        follow: config.follow,
        routes: Default::default(),
    });
    let stream = Arc::new(Stream::new(ctx.clone()));
    let fencing = Fencing::new(ctx.clone(), stream.clone(), config.host);
    let tails = Arc::new(Tails::new(ctx.clone()));
    let failover = Arc::new(Failover::new(fencing));
    let handle = Handle {
        ctx,
        tails,
        stream,
        failover,
    };
    let mut tasks = JoinSet::new();
    let (stream, failover) = (handle.stream.clone(), handle.failover.clone());
    tasks.spawn(async move { stream.run().await });
    tasks.spawn(async move { failover.run().await });
    Running { handle, tasks }
}
