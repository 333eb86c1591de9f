//! `telemetry.metrics_listen`: `/metrics` without TLS, on this machine only.
//!
//! A minimal HTTP/1.1 implementation is enough, because it serves one path to local scrapers.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use api_server::metrics::SharedRegistry;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::Semaphore;
use tokio_util::task::AbortOnDropHandle;

use crate::exit::{Exit, Failure};

/// Maximum concurrent connections. Further ones wait.
const CONNECTIONS_MAX: usize = 8;

/// Timeout for a whole connection.
const CONNECTION_TIMEOUT: Duration = Duration::from_secs(10);

const HEAD_BYTES_MAX: usize = 8_192;

const ACCEPT_BACKOFF: Duration = Duration::from_millis(100);

/// Serves the metrics in `registry` until the handle is dropped. Does nothing without an address.
///
/// # Errors
/// The address cannot be bound.
pub async fn start(
    address: Option<SocketAddr>,
    registry: SharedRegistry,
) -> Result<Option<AbortOnDropHandle<()>>, Failure> {
    let Some(address) = address else { return Ok(None) };
    let listener = TcpListener::bind(address).await.map_err(|error| {
        Failure::new(
            Exit::Failed,
            format!("`telemetry.metrics_listen`: cannot listen on {address}: {error}"),
        )
    })?;
    Ok(Some(AbortOnDropHandle::new(tokio::spawn(serve(listener, registry)))))
}

async fn serve(listener: TcpListener, registry: SharedRegistry) {
    let permits = Arc::new(Semaphore::new(CONNECTIONS_MAX));
    while let Ok(permit) = permits.clone().acquire_owned().await {
        match listener.accept().await {
            Ok((stream, _)) => {
                let registry = registry.clone();
                tokio::spawn(async move {
                    // Errors and timeouts affect only this client, which cannot be notified.
                    let _ = tokio::time::timeout(CONNECTION_TIMEOUT, respond(stream, &registry)).await;
                    drop(permit);
                });
            }
            Err(error) => {
                tracing::warn!(%error, "cannot accept a metrics connection");
                tokio::time::sleep(ACCEPT_BACKOFF).await;
            }
        }
    }
}

async fn respond(mut stream: TcpStream, registry: &SharedRegistry) -> std::io::Result<()> {
    let mut head = Vec::new();
    while !head.windows(4).any(|end| end == b"\r\n\r\n") {
        if head.len() >= HEAD_BYTES_MAX || stream.read_buf(&mut head).await? == 0 {
            return Ok(());
        }
    }
    let line = head.split(|byte| *byte == b'\r').next().unwrap_or_default();
    let (status, body) = if line.starts_with(b"GET /metrics ") || line.starts_with(b"GET /metrics?") {
        let mut text = String::new();
        match prometheus_client::encoding::text::encode(&mut text, &registry.lock()) {
            Ok(()) => ("200 OK", text),
            Err(error) => ("500 Internal Server Error", format!("{error}\n")),
        }
    } else {
        ("404 Not Found", "only GET /metrics is served here\n".to_owned())
    };
    let head = format!(
        "HTTP/1.1 {status}\r\ncontent-type: application/openmetrics-text; version=1.0.0; charset=utf-8\r\n\
         content-length: {}\r\nconnection: close\r\n\r\n",
        body.len()
    );
    stream.write_all(head.as_bytes()).await?;
    stream.write_all(body.as_bytes()).await?;
    stream.shutdown().await
}
