//! Serves health probes on TCP connections that exceed a connection limit.
//!
//! A supervisor restarts a node whose liveness probe fails, so a full node must still answer it. Such a connection
//! serves only probes, and only briefly.

use std::{collections::VecDeque, sync::Arc, time::Duration};

use http::Request;
use hyper::{body::Incoming, service::service_fn};
use hyper_util::rt::TokioIo;
use raft::env::{BoxStream, ConnInfo};
use tokio::{sync::Notify, time::timeout};
use tokio_util::task::AbortOnDropHandle;

use super::tcp::Protocols;
use crate::{
    limits::connection::Connection,
    pipeline::{Pipeline, is_probe},
    wire::body::IncomingBody,
};

/// Maximum number of such connections. A new one closes the oldest, so idle clients cannot keep a probe out.
const CONNECTIONS_MAX: usize = 64;

/// Lifetime of such a connection.
const LIFETIME: Duration = Duration::from_secs(2);

/// The newest connections beyond the limits.
#[derive(Default)]
pub(super) struct ProbeConnections(VecDeque<AbortOnDropHandle<()>>);

impl ProbeConnections {
    pub(super) fn serve(
        &mut self,
        pipeline: Arc<Pipeline>,
        protocols: Arc<Protocols>,
        stream: BoxStream,
        info: ConnInfo,
    ) {
        self.0.retain(|task| !task.is_finished());
        if self.0.len() >= CONNECTIONS_MAX {
            self.0.pop_front();
        }
        let task = tokio::spawn(async move {
            let _ = timeout(LIFETIME, run(pipeline, &protocols, stream, Connection::new(info, None))).await;
        });
        self.0.push_back(AbortOnDropHandle::new(task));
    }
}

/// Closes the connection after its first request. A request that is not a probe gets no response.
async fn run(pipeline: Arc<Pipeline>, protocols: &Protocols, stream: BoxStream, connection: Connection) {
    let protocol = protocols.builder_for(connection.info.transport);
    let (connection, requested) = (Arc::new(connection), Notify::new());
    let service = service_fn(|request: Request<Incoming>| {
        requested.notify_one();
        let (pipeline, connection) = (Arc::clone(&pipeline), Arc::clone(&connection));
        async move {
            if !is_probe(request.uri()) {
                // Tells an HTTP/2 client that it may safely send the request elsewhere.
                return Err(h2::Error::from(h2::Reason::REFUSED_STREAM));
            }
            Ok(pipeline.serve(&connection, request.map(IncomingBody::from)).await)
        }
    });
    let serving = protocol.serve_connection(TokioIo::new(stream), service);
    tokio::pin!(serving);
    tokio::select! {
        _ = serving.as_mut() => return,
        () = requested.notified() => serving.as_mut().graceful_shutdown(),
    }
    let _ = serving.await;
}
