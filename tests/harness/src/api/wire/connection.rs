//! Connections over TLS and QUIC, and raw requests on them.

use std::{error::Error, net::SocketAddr, sync::Arc};

use api_quic::{
    config::{self, Transport},
    quinn,
};
use bytes::Bytes;
use http::{HeaderMap, HeaderValue, Request, Response, header};
use http_body_util::{BodyExt, Full};
use hyper::{
    body::Body,
    client::conn::{http1, http2},
};
use hyper_util::rt::{TokioExecutor, TokioIo};
use rustls::{
    ClientConfig, RootCertStore,
    pki_types::{CertificateDer, PrivateKeyDer, ServerName, pem::PemObject},
};
use tokio::{net::TcpStream, task::JoinHandle};
use tokio_rustls::{TlsConnector, client::TlsStream};

/// A client's trusted CAs and its certificate.
#[derive(Clone)]
pub struct Tls(Arc<ClientConfig>);

impl Tls {
    /// Trusts the CA in `ca_pem`, and presents `identity` (certificate chain and key, PEM).
    pub fn new(ca_pem: &[u8], identity: Option<(&[u8], &[u8])>) -> Self {
        let mut roots = RootCertStore::empty();
        for certificate in CertificateDer::pem_slice_iter(ca_pem) {
            roots.add(certificate.unwrap()).unwrap();
        }
        let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
        let builder = ClientConfig::builder_with_provider(provider)
            .with_safe_default_protocol_versions()
            .unwrap()
            .with_root_certificates(roots);
        let config = match identity {
            None => builder.with_no_client_auth(),
            Some((cert, key)) => {
                let chain = CertificateDer::pem_slice_iter(cert).map(Result::unwrap).collect();
                builder
                    .with_client_auth_cert(chain, PrivateKeyDer::from_pem_slice(key).unwrap())
                    .unwrap()
            }
        };
        Self(Arc::new(config))
    }

    /// Calls `key_log` with each secret of a handshake.
    #[must_use]
    pub fn with_key_log(mut self, key_log: impl rustls::KeyLog + 'static) -> Self {
        Arc::make_mut(&mut self.0).key_log = Arc::new(key_log);
        self
    }

    /// Opens a TLS connection to `address`. `alpn` may be empty.
    pub async fn connect(&self, address: &str, alpn: &[u8]) -> Result<TlsStream<TcpStream>, String> {
        let address: SocketAddr = address.parse().map_err(|error| format!("{address}: {error}"))?;
        let tcp = TcpStream::connect(address)
            .await
            .map_err(|error| format!("connecting: {error}"))?;
        let mut config = ClientConfig::clone(&self.0);
        if !alpn.is_empty() {
            config.alpn_protocols = vec![alpn.to_vec()];
        }
        let name = ServerName::IpAddress(address.ip().into());
        let stream = TlsConnector::from(Arc::new(config)).connect(name, tcp).await;
        stream.map_err(|error| format!("TLS: {error}"))
    }

    /// Opens an HTTP/3 connection to `address`, without a TCP fallback.
    pub async fn connect_h3(&self, address: &str) -> Result<api_quic::Client, String> {
        let address: SocketAddr = address.parse().map_err(|error| format!("{address}: {error}"))?;
        let quic = self.connect_quic(address).await?;
        let client = api_quic::Client::new(quic).await;
        client.map_err(|error| format!("HTTP/3: {error}"))
    }

    /// Opens a QUIC connection to `address`, without any stream.
    pub async fn connect_quic(&self, address: SocketAddr) -> Result<quinn::Connection, String> {
        self.connect_quic_with(address, &Transport::default()).await
    }

    /// Opens a QUIC connection with other flow-control windows.
    pub async fn connect_quic_with(&self, address: SocketAddr, to: &Transport) -> Result<quinn::Connection, String> {
        let config = config::client(&self.0, to).map_err(|error| error.to_string())?;
        let endpoint = config::client_endpoint(address).map_err(|error| format!("a UDP socket: {error}"))?;
        let connecting = endpoint.connect_with(config, address, &address.ip().to_string());
        let connecting = connecting.map_err(|error| error.to_string())?;
        connecting.await.map_err(|error| format!("QUIC: {error}"))
    }
}

/// Starts HTTP/1.1 on a stream. Also returns the task that drives the connection.
pub async fn start_h1<B>(stream: TlsStream<TcpStream>) -> Result<(http1::SendRequest<B>, JoinHandle<()>), String>
where
    B: Body<Data = Bytes> + Send + Unpin + 'static,
    B::Error: Error + Send + Sync,
{
    let handshake = http1::handshake(TokioIo::new(stream));
    let (send, connection) = handshake.await.map_err(broken)?;
    // Requests report a failure of the connection.
    Ok((send, tokio::spawn(async move { drop(connection.await) })))
}

/// Starts HTTP/2 on a stream. Also returns the task that drives the connection.
pub async fn start_h2<B>(stream: TlsStream<TcpStream>) -> Result<(http2::SendRequest<B>, JoinHandle<()>), String>
where
    B: Body<Data = Bytes> + Send + Unpin + 'static,
    B::Error: Error + Send + Sync,
{
    let handshake = http2::handshake(TokioExecutor::new(), TokioIo::new(stream));
    let (send, connection) = handshake.await.map_err(broken)?;
    // Requests report a failure of the connection.
    Ok((send, tokio::spawn(async move { drop(connection.await) })))
}

/// An open connection.
pub enum Connection {
    H1(http1::SendRequest<Full<Bytes>>),
    H2(http2::SendRequest<Full<Bytes>>),
    H3(api_quic::Client),
}

impl Connection {
    /// Returns true if the server takes further requests, as far as is known.
    pub async fn is_good(&mut self) -> bool {
        match self {
            Self::H1(send) => send.ready().await.is_ok(),
            Self::H2(send) => send.ready().await.is_ok(),
            Self::H3(client) => client.connection().close_reason().is_none(),
        }
    }

    /// Sends a request that has an absolute URI, and reads the whole response.
    pub async fn send(&mut self, mut request: Request<Full<Bytes>>) -> Result<RawResponse, String> {
        match self {
            Self::H1(send) => {
                let host = request.uri().authority().unwrap().as_str();
                let host = HeaderValue::from_str(host).unwrap();
                request.headers_mut().insert(header::HOST, host);
                let path = request.uri().path_and_query().unwrap().as_str().parse().unwrap();
                *request.uri_mut() = path;
                read_response(send.send_request(request).await.map_err(broken)?).await
            }
            Self::H2(send) => read_response(send.send_request(request).await.map_err(broken)?).await,
            Self::H3(client) => read_response(client.send(request).await.map_err(|error| error.to_string())?).await,
        }
    }
}

fn broken(error: impl Error) -> String {
    match error.source() {
        Some(cause) => format!("{error}: {cause}"),
        None => error.to_string(),
    }
}

/// Reads a response to its end.
pub async fn read_response<B>(response: Response<B>) -> Result<RawResponse, String>
where
    B: Body<Data = Bytes>,
    B::Error: Error,
{
    let (head, body) = response.into_parts();
    let collected = body.collect().await.map_err(broken)?;
    let mut headers = head.headers;
    headers.extend(collected.trailers().cloned().unwrap_or_default());
    Ok(RawResponse {
        status: head.status.as_u16(),
        headers,
        body: collected.to_bytes(),
    })
}

/// A raw response. Its headers include the trailers.
pub struct RawResponse {
    pub status: u16,
    pub headers: HeaderMap,
    pub body: Bytes,
}

impl RawResponse {
    /// Returns the message of a gRPC response, or no bytes if there is none.
    pub fn message(&self) -> Bytes {
        if self.body.len() < 5 {
            Bytes::new()
        } else {
            self.body.slice(5..)
        }
    }

    pub fn header(&self, name: &str) -> &str {
        self.headers
            .get(name)
            .and_then(|value| value.to_str().ok())
            .unwrap_or_default()
    }
}
