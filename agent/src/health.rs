//! The health checks of `--health`.

use std::{str::FromStr, time::Duration};

use bytes::Bytes;
use http::{Method, Request, Version, header::CONTENT_TYPE, uri::PathAndQuery};
use http_body_util::{BodyExt as _, Limited};
use tokio::{net::TcpStream, time::timeout};

use crate::http::{
    client::{Client, SendError},
    replay::Attempt,
};

const CHECK_TIMEOUT: Duration = Duration::from_secs(1);
/// An empty `HealthCheckRequest`, and a `HealthCheckResponse` with `SERVING`, each with gRPC's prefix.
const GRPC_REQUEST: &[u8] = &[0, 0, 0, 0, 0];
const GRPC_SERVING: &[u8] = &[0, 0, 0, 0, 2, 8, 1];

#[derive(Debug, Clone)]
pub(crate) enum Check {
    Tcp,
    Http(PathAndQuery),
    Grpc,
}

impl FromStr for Check {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let path = text
            .strip_prefix("http:")
            .filter(|path| path.starts_with('/') && !path.starts_with("//"));
        match (text, path.and_then(|path| path.parse().ok())) {
            ("tcp", _) => Ok(Self::Tcp),
            ("grpc", _) => Ok(Self::Grpc),
            (_, Some(path)) => Ok(Self::Http(path)),
            (_, None) => Err("write tcp, grpc or a path such as http:/healthz"),
        }
    }
}

impl Check {
    /// Returns the reason why the service at `address` is not healthy, as an error.
    pub async fn run(&self, client: &Client, address: &str) -> Result<(), String> {
        let checked = timeout(CHECK_TIMEOUT, self.ask(client, address)).await;
        checked.unwrap_or_else(|_| Err(format!("{address} has not responded within {CHECK_TIMEOUT:?}")))
    }

    async fn ask(&self, client: &Client, address: &str) -> Result<(), String> {
        let request = match self {
            Self::Tcp => {
                let connected = TcpStream::connect(address).await;
                return connected
                    .map(drop)
                    .map_err(|error| format!("cannot connect to {address}: {error}"));
            }
            Self::Http(path) => Request::get(path.clone()).body(Attempt::default()),
            Self::Grpc => Request::builder()
                .method(Method::POST)
                .uri("/grpc.health.v1.Health/Check")
                .version(Version::HTTP_2)
                .header(CONTENT_TYPE, "application/grpc")
                .header("te", "trailers")
                .body(Bytes::from_static(GRPC_REQUEST).into()),
        };
        let body = call(client, address, request).await?;
        match !matches!(self, Self::Grpc) || body == GRPC_SERVING {
            true => Ok(()),
            false => Err(format!("the gRPC health service at {address} does not report SERVING")),
        }
    }
}

/// Sends a request of the agent's own. Returns the body of a response with a status of 2xx, if that is short.
pub(crate) async fn call(
    client: &Client,
    address: &str,
    request: http::Result<Request<Attempt>>,
) -> Result<Bytes, String> {
    let (head, body) = request.map_err(|error| error.to_string())?.into_parts();
    let path = head.uri.path().to_owned();
    let response = client.send(address, head, body).await;
    let response = response.map_err(|(SendError::NotSent(why) | SendError::Broken(why))| why)?;
    let status = response.status();
    let body = Limited::new(response.into_body(), 1_024).collect().await;
    let body = body.map(|body| body.to_bytes()).unwrap_or_default();
    match status.is_success() {
        true => Ok(body),
        false => Err(format!(
            "{path} responded with {status} {}",
            String::from_utf8_lossy(body.trim_ascii()).escape_debug()
        )),
    }
}
