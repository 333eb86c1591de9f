//! TLS on the listener, and toward other agents.

use std::{
    fs::File,
    io::{self, Read as _},
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use api_client::{Error, Result};
use api_input::pem;
use rustls::{ClientConfig, RootCertStore, ServerConfig, crypto::aws_lc_rs::default_provider};
use rustls_pki_types::ServerName;
use tokio::{net::TcpStream, sync::watch, task::spawn_blocking, time::timeout};
use tokio_rustls::{TlsAcceptor, TlsConnector, client::TlsStream};

const FILE_BYTES_MAX: u64 = 4 << 20;
const READ_EVERY: Duration = Duration::from_secs(2);

/// The acceptor with the latest usable certificate.
pub(crate) type TlsServer = watch::Receiver<TlsAcceptor>;

/// The files for TLS. All are in PEM.
#[derive(Debug, Default)]
pub struct TlsOptions {
    /// The certificate of the listener.
    pub tls_cert: Option<PathBuf>,
    /// The key of that certificate.
    pub tls_key: Option<PathBuf>,
    /// The authority of the other agents. With it, requests are forwarded over TLS.
    pub tls_ca: Option<PathBuf>,
    /// The name in the agents' certificates. By default, it is the host of each agent's address.
    pub tls_name: Option<ServerName<'static>>,
}

/// The settings of a TLS client.
pub(crate) struct TlsClient {
    config: watch::Receiver<ClientConfig>,
    name: Option<ServerName<'static>>,
}

/// A file, as it was read.
#[derive(PartialEq)]
struct Pem {
    path: PathBuf,
    content: std::result::Result<Vec<u8>, String>,
}

impl TlsClient {
    /// Offers one protocol, by its ALPN name.
    pub(super) async fn connect(
        &self,
        host: &str,
        protocol: &str,
        stream: TcpStream,
    ) -> io::Result<TlsStream<TcpStream>> {
        let name = self
            .name
            .clone()
            .map_or_else(|| ServerName::try_from(host.to_owned()), Ok);
        let mut config = self.config.borrow().clone();
        config.alpn_protocols = vec![protocol.into()];
        TlsConnector::from(Arc::new(config))
            .connect(name.map_err(io::Error::other)?, stream)
            .await
    }
}

impl TlsOptions {
    pub(crate) fn server(&self) -> Result<Option<TlsServer>> {
        let files = self.tls_cert.clone().zip(self.tls_key.clone());
        files.map(|(cert, key)| follow([cert, key], acceptor)).transpose()
    }

    pub(crate) fn client(&self) -> Result<Option<TlsClient>> {
        let config = self.tls_ca.clone().map(|ca| follow([ca], client_config)).transpose()?;
        Ok(config.map(|config| TlsClient {
            config,
            name: self.tls_name.clone(),
        }))
    }
}

fn acceptor([cert, key]: &[Pem; 2]) -> Result<TlsAcceptor> {
    let (chain, private) = (cert.parse(pem::certificates)?, key.parse(pem::private_key)?);
    let mut config = ServerConfig::builder_with_provider(Arc::new(default_provider()))
        .with_safe_default_protocol_versions()
        .and_then(|builder| builder.with_no_client_auth().with_single_cert(chain, private))
        .map_err(|error| unusable(&cert.path, error))?;
    config.alpn_protocols = vec![b"h2".to_vec(), b"http/1.1".to_vec()];
    Ok(Arc::new(config).into())
}

fn client_config([ca]: &[Pem; 1]) -> Result<ClientConfig> {
    let mut roots = RootCertStore::empty();
    for certificate in ca.parse(pem::certificates)? {
        roots.add(certificate).map_err(|error| unusable(&ca.path, error))?;
    }
    Ok(ClientConfig::builder_with_provider(Arc::new(default_provider()))
        .with_safe_default_protocol_versions()
        .map_err(|error| unusable(&ca.path, error))?
        .with_root_certificates(roots)
        .with_no_client_auth())
}

/// Builds a value from files, and again whenever they change. It stays while they are unusable, as during a renewal.
fn follow<T: Send + Sync + 'static, const N: usize>(
    paths: [PathBuf; N],
    build: fn(&[Pem; N]) -> Result<T>,
) -> Result<watch::Receiver<T>> {
    let read = move || paths.clone().map(Pem::read);
    let mut seen = read();
    let (sender, receiver) = watch::channel(build(&seen)?);
    tokio::spawn(async move {
        while timeout(READ_EVERY, sender.closed()).await.is_err() {
            if let Ok(files) = spawn_blocking(read.clone()).await
                && files != seen
            {
                seen = files;
                match build(&seen).map(|value| sender.send_replace(value)) {
                    Ok(_) => tracing::info!(file = %seen[0].path.display(), "using a changed TLS file"),
                    Err(error) => tracing::warn!(why = error.detail(), "keeping the earlier TLS files"),
                }
            }
        }
    });
    Ok(receiver)
}

impl Pem {
    fn read(path: PathBuf) -> Self {
        let mut bytes = Vec::new();
        let read = File::open(&path).and_then(|file| file.take(FILE_BYTES_MAX).read_to_end(&mut bytes));
        let content = read.map(|_| bytes).map_err(|error| error.to_string());
        Self { path, content }
    }

    fn parse<T>(&self, parse: fn(&[u8]) -> std::result::Result<T, pem::Problem>) -> Result<T> {
        let bytes = self.content.as_ref().map_err(|why| unusable(&self.path, why))?;
        parse(bytes).map_err(|problem| unusable(&self.path, problem))
    }
}

fn unusable(path: &Path, why: impl std::fmt::Display) -> Error {
    let detail = format!("cannot use {} for TLS: {why}", path.display());
    Error::invalid(detail, "give PEM files, and the key that belongs to the certificate")
}
