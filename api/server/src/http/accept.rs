//! The accept loop and the connection limits, for TCP and QUIC.

use std::{io, net::IpAddr, sync::Arc, time::Duration};

use api_quic::quinn;
use futures::future::BoxFuture;
use raft::env::{BoxStream, ConnInfo, Listen};
use tokio::{
    sync::{OwnedSemaphorePermit, Semaphore},
    time::{Instant, timeout_at},
};
use tokio_util::task::TaskTracker;

use super::{
    FLUSH_WITHIN, SILENT_WITHIN, h3,
    probes::ProbeConnections,
    tcp::{self, Protocols},
};
use crate::{
    Config,
    limits::{
        connection::Connection,
        permits::{self, Quota, QuotaPermit},
    },
    pipeline::Pipeline,
    ports::QuicListen,
    telemetry::metrics::{CutLabels, GaugeGuard},
};

/// Backoff after a failed accept, which may be caused by a temporary lack of resources.
const ACCEPT_BACKOFF: Duration = Duration::from_millis(50);

/// Connections beyond the limits that are kept free for nodes of other clusters.
const RESERVED_CONNECTIONS: usize = 128;

/// The part of the accept loop that depends on the transport.
pub(crate) trait Listener {
    type Socket;

    /// Returns the next connection whose handshake is complete.
    fn accept(&mut self) -> BoxFuture<'_, io::Result<(Self::Socket, ConnInfo)>>;

    /// Stops taking new connections. `accept` still returns those whose handshake has begun, and then fails.
    fn close(&mut self);

    /// Returns the task that serves a connection.
    fn serve(&self, pipeline: Arc<Pipeline>, socket: Self::Socket, connection: Connection) -> BoxFuture<'static, ()>;

    /// Refuses the calls of a connection that exceeds a limit, and closes it.
    fn refuse(&mut self, pipeline: &Arc<Pipeline>, socket: Self::Socket, info: ConnInfo);
}

/// Listener for HTTP/2 and HTTP/1.1.
pub(crate) struct TcpListener {
    listen: Box<dyn Listen>,
    protocols: Arc<Protocols>,
    probes: ProbeConnections,
}

impl TcpListener {
    pub(crate) fn new(listen: Box<dyn Listen>, config: &Config) -> Self {
        let protocols = Arc::new(Protocols::new(config));
        Self {
            listen,
            protocols,
            probes: ProbeConnections::default(),
        }
    }
}

impl Listener for TcpListener {
    type Socket = BoxStream;

    fn accept(&mut self) -> BoxFuture<'_, io::Result<(Self::Socket, ConnInfo)>> {
        self.listen.accept()
    }

    fn close(&mut self) {
        self.listen.close();
    }

    fn serve(&self, pipeline: Arc<Pipeline>, socket: Self::Socket, connection: Connection) -> BoxFuture<'static, ()> {
        let (protocols, stop) = (Arc::clone(&self.protocols), pipeline.core.stop.clone());
        Box::pin(tcp::run(pipeline, protocols, socket, connection, stop))
    }

    fn refuse(&mut self, pipeline: &Arc<Pipeline>, socket: Self::Socket, info: ConnInfo) {
        self.probes
            .serve(Arc::clone(pipeline), Arc::clone(&self.protocols), socket, info);
    }
}

/// Listener for HTTP/3.
pub(crate) struct QuicListener(pub(crate) Box<dyn QuicListen>);

impl Listener for QuicListener {
    type Socket = quinn::Connection;

    fn accept(&mut self) -> BoxFuture<'_, io::Result<(Self::Socket, ConnInfo)>> {
        self.0.accept()
    }

    fn close(&mut self) {
        self.0.close();
    }

    fn serve(&self, pipeline: Arc<Pipeline>, socket: Self::Socket, connection: Connection) -> BoxFuture<'static, ()> {
        let stop = pipeline.core.stop.clone();
        Box::pin(h3::run(pipeline, socket, connection, stop))
    }

    fn refuse(&mut self, _: &Arc<Pipeline>, socket: Self::Socket, _: ConnInfo) {
        h3::refuse(&socket);
    }
}

/// Counts a connection towards the limit and the gauge until it is dropped.
struct ConnectionGuard {
    _permit: OwnedSemaphorePermit,
    _counted: GaugeGuard,
}

/// A connection limit is reached.
struct LimitError;

/// Accepts connections from any number of listeners, which share its limits.
#[derive(Clone)]
pub(crate) struct Acceptor {
    pub(crate) pipeline: Arc<Pipeline>,
    connections: Arc<Semaphore>,
    reserved: Arc<Semaphore>,
    /// Connections that have carried no authenticated request, by address.
    anonymous: Arc<Quota<IpAddr>>,
}

impl Acceptor {
    pub(crate) fn new(pipeline: Pipeline) -> Self {
        let limits = &pipeline.core.config.limits;
        Self {
            connections: Arc::new(Semaphore::new(limits.connections_max)),
            reserved: Arc::new(Semaphore::new(RESERVED_CONNECTIONS)),
            anonymous: Quota::new(limits.connections_per_address_anonymous_max),
            pipeline: Arc::new(pipeline),
        }
    }

    /// Accepts connections until the server stops, then waits for them to end.
    pub(crate) async fn run<L: Listener>(&self, mut listener: L) {
        let connections = TaskTracker::new();
        while let Some(accepted) = self.next(listener.accept()).await {
            if let Ok((socket, info)) = accepted {
                self.spawn(&mut listener, socket, info, &connections);
            }
        }
        // A handshake ends first at the client, which may already have sent its request.
        listener.close();
        let until = Instant::now() + SILENT_WITHIN;
        while let Ok(Ok((socket, info))) = timeout_at(until, listener.accept()).await {
            self.spawn(&mut listener, socket, info, &connections);
        }
        drop(listener);
        self.wait_for_close(&connections).await;
    }

    /// Serves a connection in a task of its own, or refuses it if a limit is reached.
    fn spawn<L: Listener>(&self, listener: &mut L, socket: L::Socket, info: ConnInfo, connections: &TaskTracker) {
        let Ok((guard, share)) = self.admit(&info) else {
            return listener.refuse(&self.pipeline, socket, info);
        };
        let serve = listener.serve(Arc::clone(&self.pipeline), socket, Connection::new(info, share));
        connections.spawn(async move {
            let _guard = guard;
            serve.await;
        });
    }

    /// Waits for the next accept. Returns `None` when the server stops.
    async fn next<T>(&self, accept: impl Future<Output = io::Result<T>>) -> Option<io::Result<T>> {
        let accepted = tokio::select! {
            accepted = accept => accepted,
            () = self.pipeline.core.stop.cancelled() => return None,
        };
        if let Err(error) = &accepted {
            tracing::debug!(%error, "cannot accept connection");
            tokio::select! {
                () = tokio::time::sleep(ACCEPT_BACKOFF) => {}
                () = self.pipeline.core.stop.cancelled() => return None,
            }
        }
        Some(accepted)
    }

    /// Applies the total and the per-address connection limit.
    fn admit(&self, info: &ConnInfo) -> Result<(ConnectionGuard, Option<QuotaPermit<IpAddr>>), LimitError> {
        let metrics = &self.pipeline.core.metrics;
        let reject = |reason| {
            metrics.cut.get_or_create(&CutLabels { reason }).inc();
            LimitError
        };
        let (permit, share) = match self.reserve(info) {
            Some(permit) => (permit, None),
            None => {
                let permit = Arc::clone(&self.connections).try_acquire_owned();
                let permit = permit.map_err(|_| reject("limit"))?;
                let share = self.anonymous.take(permits::client_network(info.peer));
                (permit, Some(share.ok_or_else(|| reject("address"))?))
            }
        };
        let guard = ConnectionGuard {
            _permit: permit,
            _counted: GaugeGuard::new(&metrics.connections),
        };
        Ok((guard, share))
    }

    /// Takes a reserved permit if the connection comes from a node of another enrolled cluster.
    fn reserve(&self, info: &ConnInfo) -> Option<OwnedSemaphorePermit> {
        let core = &self.pipeline.core;
        core.remote_node(info, core.clock.wall_ms() / 1000)?;
        Arc::clone(&self.reserved).try_acquire_owned().ok()
    }

    /// Waits for the connections to end, until shortly after the shutdown deadline.
    async fn wait_for_close(&self, connections: &TaskTracker) {
        connections.close();
        // Connections enforce their own deadlines. The extra time lets their tasks finish.
        let grace_period = async {
            self.pipeline.core.aborted.cancelled().await;
            tokio::time::sleep(2 * FLUSH_WITHIN).await;
        };
        tokio::select! {
            () = connections.wait() => {}
            () = grace_period => tracing::warn!(
                left = connections.len(),
                "connections still open at shutdown"
            ),
        }
    }
}
