//! Builds the server from its parts and starts its background tasks.

use std::{sync::Arc, time::Duration};

use futures::future::BoxFuture;
use raft::env::{Clock, Dial, Listen};
use statemachine::ClusterId;
use tokio::sync::Semaphore;
use tokio_util::sync::CancellationToken;

use crate::{
    Authenticator, Config,
    core::Core,
    http::{Acceptor, QuicListener, TcpListener},
    limits::{permits::PermitPools, rate::RateLimiter},
    pipeline::Pipeline,
    ports::{NodeFacts, Presence, QuicListen, Rebalancer, Refusals, Replication},
    read::{history::History, operation_hub::OperationHub, paging::Pager},
    telemetry::{
        metrics::{Metrics, SharedRegistry},
        moves,
    },
    watch::Hub as WatchHub,
};

/// The dependencies and configuration of a server.
pub struct Parts {
    /// The cluster that this node is a member of.
    pub cluster: ClusterId,
    /// Consensus.
    pub handle: raft::Handle,
    /// Authenticates callers.
    pub auth: Arc<Authenticator>,
    /// The node's clocks.
    pub clock: Arc<dyn Clock>,
    /// Connects to the leader's API for forwarded requests.
    pub dial: Arc<dyn Dial>,
    /// Records rejected requests for the audit trail.
    pub refusals: Arc<dyn Refusals>,
    /// Facts about this node.
    pub facts: Arc<dyn NodeFacts>,
    /// The record of peer heartbeats.
    pub presence: Arc<dyn Presence>,
    /// The planner and the load estimates.
    pub rebalancer: Arc<dyn Rebalancer>,
    /// Replication and failover.
    pub replication: Arc<dyn Replication>,
    /// The metrics registry that `/metrics` serves.
    pub registry: SharedRegistry,
    /// The threads on which history reads run.
    pub threads: raft::Threads,
    /// Limits and deadlines.
    pub config: Config,
}

/// The API of one node. Cheap to clone; serves any number of listeners.
#[derive(Clone)]
pub struct Server {
    core: Arc<Core>,
    acceptor: Acceptor,
}

impl Server {
    /// Builds a server that does not listen yet. When `stop` is cancelled, it accepts no new requests and finishes
    /// those in flight. Requests still running at the shutdown deadline get an error.
    ///
    /// # Errors
    /// The embedded descriptors do not decode, which means that the build is broken.
    pub fn new(parts: Parts, stop: CancellationToken) -> Result<Self, tonic_reflection::server::Error> {
        let Parts {
            cluster,
            handle,
            auth,
            clock,
            dial,
            refusals,
            facts,
            presence,
            rebalancer,
            replication,
            registry,
            threads,
            config,
        } = parts;
        let metrics = Metrics::register(&mut registry.lock());
        let (limits, deadlines) = (&config.limits, &config.deadlines);
        let operations = Arc::new(OperationHub::default());
        // Subscribes before taking the hub's initial view, so that no unit is missed.
        let units = handle.subscribe_units();
        let backlog_bytes_max = limits.watch_backlog_bytes_max;
        let watches = WatchHub::new(&handle.view(), backlog_bytes_max, metrics.watch_lag.clone());
        let watches = Arc::new(watches);
        tokio::spawn(Arc::clone(&operations).run(handle.subscribe_units(), stop.clone()));
        let aborted = cancel_after(stop.clone(), Duration::from_millis(deadlines.shutdown_ms));
        let history = History::new(threads, metrics.panics.clone());
        let pin_for = Duration::from_millis(deadlines.pinned_list_ms);
        let core = Core {
            cluster,
            status: handle.watch_status(),
            pager: Pager::new(auth.mesh().clone(), history.clone(), limits, pin_for),
            history,
            auth,
            clock,
            refusals,
            facts,
            presence,
            rebalancer,
            replication,
            metrics,
            registry,
            operations,
            permits: PermitPools::new(limits),
            rate_limiter: RateLimiter::new(limits),
            refusal_reports: Default::default(),
            backups: Arc::new(Semaphore::new(limits.backups_max)),
            stop: stop.clone(),
            aborted,
            handle,
            config,
        };
        let core = Arc::new(core);
        let moves = core.metrics.moves.clone();
        tokio::spawn(moves::count(moves, core.handle.subscribe_units(), stop.clone()));
        tokio::spawn(Arc::clone(&watches).run(Arc::clone(&core), units));
        let acceptor = Acceptor::new(Pipeline::new(Arc::clone(&core), watches, dial)?);
        Ok(Self { core, acceptor })
    }

    /// Returns the number of connections that mostly wait for this node to lead: all of a follower, except those of routers.
    #[must_use]
    pub fn standby_connections(&self) -> usize {
        let open = usize::try_from(self.core.metrics.connections.get()).unwrap_or(0);
        match self.core.is_leader() {
            true => 0,
            false => open.saturating_sub(self.acceptor.pipeline.routers.count()),
        }
    }

    /// Aborts all requests in flight with an error. For a node that cannot wait for the shutdown deadline.
    pub fn abort_requests(&self) {
        self.core.aborted.cancel();
    }

    /// Serves a listener until the server stops, then lets requests in flight finish within the shutdown deadline.
    ///
    /// The future is boxed so that the connection code is compiled in this crate. An unboxed future is compiled in the
    /// crate that awaits it.
    pub fn serve(&self, listen: Box<dyn Listen>) -> BoxFuture<'_, ()> {
        Box::pin(self.acceptor.run(TcpListener::new(listen, &self.core.config)))
    }

    /// Serves an HTTP/3 listener as [`Server::serve`] does. All listeners share the connection limits.
    pub fn serve_quic(&self, listen: Box<dyn QuicListen>) -> BoxFuture<'_, ()> {
        Box::pin(self.acceptor.run(QuicListener(listen)))
    }
}

/// Returns a token that is cancelled `delay` after `stop` at the latest.
fn cancel_after(stop: CancellationToken, delay: Duration) -> CancellationToken {
    let token = CancellationToken::new();
    let ends = token.clone();
    tokio::spawn(async move {
        stop.cancelled().await;
        tokio::select! {
            () = tokio::time::sleep(delay) => ends.cancel(),
            () = ends.cancelled() => {}
        }
    });
    token
}
