//! A minimal REST client for the processes of a development mesh.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use http::{Method, Request};
use http_body_util::{BodyExt, Limited};
use hyper::client::conn::http1;
use hyper_util::rt::TokioIo;
use rustls::pki_types::ServerName;
use rustls::{ClientConfig, RootCertStore};
use serde_json::Value;
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tokio_util::task::AbortOnDropHandle;

use super::credentials::Credentials;

const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);
const BODY_BYTES_MAX: usize = 1 << 20;

/// Calls ports on loopback as the administrator.
pub struct Api {
    tls: TlsConnector,
    token: String,
}

impl Api {
    pub fn new(credentials: &Credentials) -> Result<Self, String> {
        Ok(Self {
            tls: connector(&credentials.ca_file)?,
            token: credentials.tokens.get("admin").cloned().unwrap_or_default(),
        })
    }

    pub async fn get(&self, port: u16, path: &str) -> Result<Value, String> {
        self.call(port, Method::GET, path, None).await
    }

    /// Returns the body of a successful response, or null if it is not JSON.
    pub async fn call(&self, port: u16, method: Method, path: &str, body: Option<&Value>) -> Result<Value, String> {
        let request = Request::builder()
            .method(method)
            .uri(path)
            .header("host", format!("127.0.0.1:{port}"))
            .header("authorization", format!("Bearer {}", self.token))
            .header("content-type", "application/json")
            .header("mesh-route", "forward")
            .body(body.map(Value::to_string).unwrap_or_default());
        let request = request.map_err(|error| error.to_string())?;
        match tokio::time::timeout(REQUEST_TIMEOUT, self.send(port, request)).await {
            Ok(result) => result.map_err(|error| format!("{path}: {error}")),
            Err(_) => Err(format!("{path}: no response")),
        }
    }

    async fn send(
        &self,
        port: u16,
        request: Request<String>,
    ) -> Result<Value, Box<dyn std::error::Error + Send + Sync>> {
        let stream = TcpStream::connect(("127.0.0.1", port)).await?;
        stream.set_nodelay(true)?;
        let stream = self.tls.connect(ServerName::try_from("127.0.0.1")?, stream).await?;
        let (mut sender, driver) = http1::handshake(TokioIo::new(stream)).await?;
        let _driver = AbortOnDropHandle::new(tokio::spawn(driver));
        let (head, body) = sender.send_request(request).await?.into_parts();
        let body = Limited::new(body, BODY_BYTES_MAX).collect().await?.to_bytes();
        if !head.status.is_success() {
            return Err(format!("{}: {}", head.status, String::from_utf8_lossy(&body)).into());
        }
        Ok(serde_json::from_slice(&body).unwrap_or_default())
    }
}

fn connector(ca_file: &Path) -> Result<TlsConnector, String> {
    let invalid = |error: String| format!("{}: {error}", ca_file.display());
    let mut roots = RootCertStore::empty();
    let file = std::fs::read(ca_file).map_err(|error| invalid(error.to_string()))?;
    for certificate in api_input::pem::certificates(&file).map_err(|problem| invalid(problem.to_string()))? {
        roots.add(certificate).map_err(|error| invalid(error.to_string()))?;
    }
    let config = ClientConfig::builder_with_provider(Arc::new(rustls::crypto::aws_lc_rs::default_provider()))
        .with_safe_default_protocol_versions()
        .map_err(|error| error.to_string())?
        .with_root_certificates(roots)
        .with_no_client_auth();
    Ok(TlsConnector::from(Arc::new(config)))
}
