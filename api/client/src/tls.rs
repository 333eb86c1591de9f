//! Client-side TLS with the context's CA and optional client certificate, for HTTP/2 over TCP and HTTP/3 over QUIC.

use std::{net::SocketAddr, ops::RangeInclusive, path::Path, sync::Arc, time::Duration};

use api_input::pem;
use api_quic::{ClientConnection, DialError, Resolver, config::Transport, quinn};
use arc_swap::ArcSwapOption;
use futures::{FutureExt as _, future::BoxFuture};
use rustls::{CipherSuite, ClientConfig, RootCertStore};
use rustls_pki_types::{CertificateDer, ServerName};
use tokio::{net::TcpStream, time::Instant};
use tokio_rustls::TlsConnector;

use crate::{
    Downgrade, Endpoint, Error,
    connect::{BoxStream, Connect, ConnectError, QuicError, Stage},
};

mod period;
pub(crate) mod validity;

/// The keep-alive interval of an idle QUIC connection. A dead node is detected at the first refused datagram, so
/// detection may lag TCP by this much.
const PING_INTERVAL: Duration = Duration::from_millis(500);
/// The idle timeout of a QUIC connection.
const SILENCE_MAX: Duration = Duration::from_secs(8);
/// Maximum number of addresses tried per host name.
const ADDRESSES_MAX: usize = 4;
/// Maximum wait for DNS if the caller connects without [`Connect::resolve`].
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(30);

/// Connects over TCP with TLS 1.3 or 1.2, and over QUIC with TLS 1.3. A loopback `http` endpoint is connected without
/// TLS, over TCP.
#[derive(Clone)]
pub struct TlsConnect {
    /// Empty without a CA.
    settings: Arc<ArcSwapOption<Settings>>,
    resolver: Resolver,
}

struct Settings {
    tls: TlsConnector,
    quic: quinn::ClientConfig,
    certificate_validity: Option<RangeInclusive<u64>>,
}

impl TlsConnect {
    /// Trusts the certificates of `ca` (PEM, one or more), and presents `identity` (PEM certificate chain and PEM key).
    ///
    /// Without `ca` only loopback `http` endpoints can be connected.
    ///
    /// # Errors
    /// `invalid_argument` if a PEM holds no certificate or key, or if they do not match.
    pub fn new(ca: Option<&[u8]>, identity: Option<(&[u8], &[u8])>) -> Result<Self, Error> {
        let identity = identity.map(|(cert, key)| (Pem::new("cert", cert), Pem::new("key", key)));
        let connector = Self {
            settings: Arc::default(),
            resolver: Resolver::new(|error| tracing::warn!(%error, "DNS lookups are slow or fail")),
        };
        if let Some(ca) = ca {
            connector.configure(Pem::new("ca", ca), identity)?;
        }
        Ok(connector)
    }

    /// Sets the CA and the identity of later connections, in all clones. After an error nothing has changed.
    pub(crate) fn configure(&self, ca: Pem<'_>, identity: Option<(Pem<'_>, Pem<'_>)>) -> Result<(), Error> {
        let mut provider = rustls::crypto::aws_lc_rs::default_provider();
        // Processors compute SHA-256 in hardware. SHA-384, which rustls prefers, takes a fifth of a handshake's cryptography.
        let suites = &mut provider.cipher_suites;
        suites.sort_by_key(|suite| suite.suite() != CipherSuite::TLS13_AES_128_GCM_SHA256);
        let builder = ClientConfig::builder_with_provider(Arc::new(provider))
            .with_safe_default_protocol_versions()
            .map_err(|error| Error::invalid(format!("cannot set up TLS: {error}"), ""))?
            .with_root_certificates(roots(ca)?);
        let mut certificate_validity = None;
        let mut config = match identity {
            None => builder.with_no_client_auth(),
            Some((cert, key)) => {
                let chain = cert.certificates()?;
                certificate_validity = chain.first().and_then(period::period);
                let private = pem::private_key(key.file);
                let key = private
                    .map_err(|problem| key.unusable_error(&problem, "give the PEM file of the certificate's key"))?;
                builder.with_client_auth_cert(chain, key).map_err(|error| {
                    Error::invalid(
                        format!("`cert` and `key` cannot be used: {error}"),
                        "give the certificate and the key that belongs to it",
                    )
                })?
            }
        };
        let transport = Transport {
            silence_max: SILENCE_MAX,
            ping_interval: Some(PING_INTERVAL),
            ..Transport::default()
        };
        let quic = api_quic::config::client(&config, &transport)
            .map_err(|error| Error::invalid(format!("cannot set up TLS: {error}"), ""))?;
        config.alpn_protocols = vec![b"h2".to_vec()];
        self.settings.store(Some(Arc::new(Settings {
            tls: TlsConnector::from(Arc::new(config)),
            quic,
            certificate_validity,
        })));
        Ok(())
    }
}

/// Returns the certificates of a PEM file as trust anchors.
pub(crate) fn roots(ca: Pem<'_>) -> Result<RootCertStore, Error> {
    let mut roots = RootCertStore::empty();
    for certificate in ca.certificates()? {
        roots.add(certificate).map_err(|error| {
            Error::invalid(
                format!("`ca` holds a certificate that cannot be trusted: {error}"),
                "give the mesh's CA certificate",
            )
        })?;
    }
    Ok(roots)
}

/// A PEM file that the caller named.
#[derive(Clone, Copy)]
pub(crate) struct Pem<'f> {
    /// The context key that names the file.
    context_key: &'static str,
    /// The file's path, if known.
    path: Option<&'f Path>,
    file: &'f [u8],
}

impl<'f> Pem<'f> {
    pub(crate) fn new(context_key: &'static str, file: &'f [u8]) -> Self {
        Self {
            context_key,
            path: None,
            file,
        }
    }

    pub(crate) fn with_path(self, path: &'f Path) -> Self {
        Self {
            path: Some(path),
            ..self
        }
    }

    fn certificates(self) -> Result<Vec<CertificateDer<'static>>, Error> {
        let hint = "give a PEM file with one or more certificates";
        pem::certificates(self.file).map_err(|problem| self.unusable_error(&problem, hint))
    }

    /// Returns the periods of validity of the file's certificates.
    pub(crate) fn periods(self) -> Vec<RangeInclusive<u64>> {
        let certificates = self.certificates().unwrap_or_default();
        certificates.iter().filter_map(period::period).collect()
    }

    /// Returns a warning if no certificate of a CA file is valid now. Rustls ignores the dates of trust anchors.
    pub(crate) fn validity_warning(self) -> Option<String> {
        let periods = self.periods().into_iter();
        let lapses = periods.map(|period| Some((*period.end(), validity::describe_invalid_period(&period)?)));
        let (_, latest) = lapses.collect::<Option<Vec<_>>>()?.into_iter().max()?;
        Some(format!(
            "the CA certificate in {} {latest}; if this machine's clock is right, get the mesh's current one or rotate the CA",
            self.path?.display()
        ))
    }

    fn unusable_error(self, problem: &pem::Problem, hint: &str) -> Error {
        let path = self.path.map(|path| format!(" {}", path.display())).unwrap_or_default();
        let colon = match problem {
            pem::Problem::Block { .. } => ":",
            pem::Problem::Nothing(_) => "",
        };
        Error::invalid(format!("`{}`{path}{colon} {problem}", self.context_key), hint)
    }
}

impl Connect for TlsConnect {
    fn resolve(&self, endpoint: &Endpoint, deadline: Instant) -> BoxFuture<'static, Result<(), ConnectError>> {
        let (resolver, endpoint) = (self.resolver.clone(), endpoint.clone());
        async move { resolve(&resolver, &endpoint, deadline).await.map(drop) }.boxed()
    }

    fn connect(&self, endpoint: &Endpoint) -> BoxFuture<'static, Result<BoxStream, ConnectError>> {
        let endpoint = endpoint.clone();
        let tls = self.settings.load_full().map(|settings| settings.tls.clone());
        let resolver = self.resolver.clone();
        async move {
            let tcp = dial(&resolver, &endpoint).await?;
            if !endpoint.is_tls() {
                return Ok(Box::new(tcp) as BoxStream);
            }
            let Some(tls) = tls else {
                let detail = "the context names no `ca`, so the server cannot be verified".to_owned();
                return Err(ConnectError {
                    stage: Stage::Tls,
                    detail,
                });
            };
            let name = ServerName::try_from(api_input::address::without_zone(endpoint.host()).to_owned())
                .map_err(|error| ConnectError::new(Stage::Network, &error))?;
            let stream = tls
                .connect(name, tcp)
                .await
                .map_err(|error| validity::with_date(ConnectError::new(Stage::Tls, &error)))?;
            Ok(Box::new(stream) as BoxStream)
        }
        .boxed()
    }

    fn connect_h3(&self, endpoint: &Endpoint) -> Option<BoxFuture<'static, Result<ClientConnection, QuicError>>> {
        let config = self.settings.load_full().filter(|_| endpoint.is_tls())?.quic.clone();
        Some(dial_h3(self.resolver.clone(), endpoint.clone(), config).boxed())
    }

    fn certificate_validity(&self) -> Option<RangeInclusive<u64>> {
        self.settings.load_full()?.certificate_validity.clone()
    }
}

/// Tries the addresses that the host resolves to, in order, over UDP.
async fn dial_h3(
    resolver: Resolver,
    endpoint: Endpoint,
    config: quinn::ClientConfig,
) -> Result<ClientConnection, QuicError> {
    let mut last_error = no_address();
    let mut why = Downgrade::Unreachable;
    let addresses = resolve(&resolver, &endpoint, Instant::now() + LOOKUP_TIMEOUT).await;
    for address in addresses.map_err(|error| QuicError { why, error })? {
        match api_quic::dial(
            address,
            api_input::address::without_zone(endpoint.host()),
            config.clone(),
        )
        .await
        {
            Ok(connection) => return Ok(connection),
            Err(error) => {
                let stage = match error {
                    DialError::Tls(_) => Stage::Tls,
                    DialError::Refused | DialError::Unreachable(_) | DialError::Handshake(_) | DialError::Silent => {
                        Stage::Http3
                    }
                };
                why = match error {
                    DialError::Refused => Downgrade::Refused,
                    DialError::Unreachable(_) => Downgrade::Unreachable,
                    DialError::Tls(_) | DialError::Handshake(_) => Downgrade::Handshake,
                    DialError::Silent => Downgrade::Timeout,
                };
                last_error = validity::with_date(ConnectError::new(stage, &error));
            }
        }
    }
    last_error.detail += &resolver.stale_note(endpoint.host());
    Err(QuicError { why, error: last_error })
}

fn no_address() -> ConnectError {
    ConnectError {
        stage: Stage::Network,
        detail: "the name has no address".to_owned(),
    }
}

async fn resolve(resolver: &Resolver, endpoint: &Endpoint, deadline: Instant) -> Result<Vec<SocketAddr>, ConnectError> {
    let addresses = resolver.resolve(endpoint.host(), endpoint.port(), deadline).await;
    let addresses = addresses.map_err(|error| ConnectError::new(Stage::Network, &error))?;
    Ok(addresses.into_iter().take(ADDRESSES_MAX).collect())
}

/// Tries the addresses that the host resolves to, in order, over TCP.
async fn dial(resolver: &Resolver, endpoint: &Endpoint) -> Result<TcpStream, ConnectError> {
    const ADDRESS_TIMEOUT: Duration = Duration::from_millis(1_500);
    let network = |error: std::io::Error| ConnectError::new(Stage::Network, &error);
    let mut last_error = no_address();
    for address in resolve(resolver, endpoint, Instant::now() + LOOKUP_TIMEOUT).await? {
        match tokio::time::timeout(ADDRESS_TIMEOUT, TcpStream::connect(address)).await {
            Ok(Ok(stream)) => {
                stream.set_nodelay(true).map_err(network)?;
                return Ok(stream);
            }
            Ok(Err(error)) => last_error = network(error),
            Err(_) => {
                last_error = ConnectError {
                    stage: Stage::Timeout,
                    detail: "no response".to_owned(),
                }
            }
        }
    }
    last_error.detail += &resolver.stale_note(endpoint.host());
    Err(last_error)
}
