//! Server-sent events of one watch, over HTTP/2, as a browser or a script reads them.

use std::{sync::Arc, time::Duration};

use api_client::{Connect as _, Endpoint, TlsConnect};
use bytes::Bytes;
use harness::{
    Mesh,
    api::sse::{Event, Parser},
};
use http_body_util::{BodyExt as _, Empty};
use hyper::{body::Incoming, client::conn::http2, client::conn::http2::SendRequest};
use hyper_util::rt::{TokioExecutor, TokioIo};

use crate::{Error, cluster::Cluster, error::Doing as _};

/// Timeout for opening a stream.
const OPEN_TIMEOUT: Duration = Duration::from_secs(5);

/// Maximum silence on a stream, which reports progress every second.
const IDLE_TIMEOUT: Duration = Duration::from_secs(5);

/// The endpoints and credential for reading events.
#[derive(Clone)]
pub struct Source {
    /// TLS of the mesh.
    pub tls: Arc<TlsConnect>,
    /// The nodes, in the order in which they are tried.
    pub endpoints: Vec<Endpoint>,
    /// The token.
    pub bearer: String,
    /// The watch's parameters, such as `snapshot=true`. It may be empty.
    pub query: String,
}

impl Source {
    /// Returns the source of an unfiltered watch.
    ///
    /// # Errors
    /// The mesh's CA cannot be used.
    pub fn new(mesh: &Mesh, cluster: &Cluster, token: &str) -> crate::Result<Self> {
        let path = mesh.info().ca.clone();
        let ca = std::fs::read(&path).map_err(|error| Error::File { path, error })?;
        Ok(Self {
            tls: Arc::new(TlsConnect::new(Some(&ca), None).doing("TLS")?),
            endpoints: cluster.nodes().iter().map(|(_, endpoint)| endpoint.clone()).collect(),
            bearer: format!("Bearer {}", token.trim()),
            query: String::new(),
        })
    }
}

/// A stream of events that is open.
pub struct Events {
    body: Incoming,
    parser: Parser,
    /// Dropping this ends the stream.
    _send: SendRequest<Empty<Bytes>>,
}

impl Events {
    /// Opens a watch of records at a node. It resumes after `token`, unless that is empty.
    ///
    /// # Errors
    /// The connection fails, or the node refuses the watch. The error is then its problem document.
    pub async fn open(source: &Source, index: usize, token: &str) -> Result<Self, String> {
        let endpoint = source.endpoints.get(index % source.endpoints.len().max(1));
        let endpoint = endpoint.ok_or("no endpoint")?.clone();
        let opening = async {
            let stream = source.tls.connect(&endpoint).await.map_err(|error| error.to_string())?;
            let handshake = http2::Builder::new(TokioExecutor::new())
                .initial_stream_window_size(4 << 20)
                .initial_connection_window_size(8 << 20)
                .handshake(TokioIo::new(stream));
            let (mut send, connection) = handshake.await.map_err(|error| error.to_string())?;
            tokio::spawn(connection);
            let uri = format!("https://{}/meshkit/watch?{}", endpoint.authority(), source.query);
            let mut request = http::Request::get(uri).header("authorization", &source.bearer);
            if !token.is_empty() {
                request = request.header("last-event-id", token);
            }
            let request = request.body(Empty::new()).map_err(|error| error.to_string())?;
            let response = send.send_request(request).await.map_err(|error| error.to_string())?;
            if response.status() != http::StatusCode::OK {
                let problem = response
                    .into_body()
                    .collect()
                    .await
                    .map_err(|error| error.to_string())?;
                return Err(String::from_utf8_lossy(&problem.to_bytes()).into_owned());
            }
            Ok(Self {
                body: response.into_body(),
                parser: Parser::default(),
                _send: send,
            })
        };
        match tokio::time::timeout(OPEN_TIMEOUT, opening).await {
            Ok(opened) => opened,
            Err(_) => Err("timed out opening the stream".to_owned()),
        }
    }

    /// Returns the next event. Cancel-safe.
    ///
    /// # Errors
    /// The stream ended or timed out.
    pub async fn next(&mut self) -> Result<Event, String> {
        loop {
            if let Some(event) = self.parser.next() {
                return Ok(event);
            }
            match tokio::time::timeout(IDLE_TIMEOUT, self.body.frame()).await {
                Ok(Some(Ok(frame))) => {
                    if let Ok(data) = frame.into_data() {
                        self.parser.push(&data);
                    }
                }
                Ok(Some(Err(error))) => return Err(error.to_string()),
                Ok(None) => return Err("the stream ended".to_owned()),
                Err(_) => return Err("timed out waiting for an event".to_owned()),
            }
        }
    }
}
