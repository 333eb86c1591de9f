//! TLS on the listener, and toward other agents.

use std::{
    fs::File,
    io::Read as _,
    path::{Path, PathBuf},
    sync::Arc,
};

use api_client::{Error, Result};
use api_input::pem;
use rustls::{ClientConfig, RootCertStore, ServerConfig, crypto::aws_lc_rs::default_provider};
use rustls_pki_types::ServerName;
use tokio_rustls::{TlsAcceptor, TlsConnector};

const FILE_BYTES_MAX: u64 = 4 << 20;

#[derive(Debug, Default, clap::Args)]
pub(crate) struct TlsOptions {
    /// Serve TLS on --listen with this certificate (PEM)
    #[arg(long, value_name = "FILE", value_parser = api_input::path::parse, requires = "tls_key", help_heading = "TLS")]
    pub tls_cert: Option<PathBuf>,
    /// The key of that certificate (PEM)
    #[arg(long, value_name = "FILE", value_parser = api_input::path::parse, requires = "tls_cert")]
    #[arg(help_heading = "TLS")]
    pub tls_key: Option<PathBuf>,
    /// Forward to agents over TLS, and trust this authority (PEM)
    #[arg(long, value_name = "FILE", value_parser = api_input::path::parse, help_heading = "TLS")]
    pub tls_ca: Option<PathBuf>,
    /// The name in the agents' certificates [default: the host of each agent's address]
    #[arg(long, value_name = "NAME", requires = "tls_ca", value_parser = |name: &str| ServerName::try_from(name.to_owned()))]
    #[arg(help_heading = "TLS")]
    pub tls_name: Option<ServerName<'static>>,
}

/// The settings of a TLS client.
#[derive(Clone)]
pub(crate) struct TlsClient {
    pub connector: TlsConnector,
    pub name: Option<ServerName<'static>>,
}

impl TlsOptions {
    pub fn acceptor(&self) -> Result<Option<TlsAcceptor>> {
        let Some((cert, key)) = self.tls_cert.as_ref().zip(self.tls_key.as_ref()) else {
            return Ok(None);
        };
        let (chain, private) = (read(cert, pem::certificates)?, read(key, pem::private_key)?);
        let mut config = ServerConfig::builder_with_provider(Arc::new(default_provider()))
            .with_safe_default_protocol_versions()
            .and_then(|builder| builder.with_no_client_auth().with_single_cert(chain, private))
            .map_err(|error| unusable(cert, error))?;
        config.alpn_protocols = vec![b"h2".to_vec(), b"http/1.1".to_vec()];
        Ok(Some(Arc::new(config).into()))
    }

    /// Returns the client that offers one protocol, by its ALPN name.
    pub fn client(&self, protocol: &str) -> Result<Option<TlsClient>> {
        let Some(ca) = &self.tls_ca else { return Ok(None) };
        let mut roots = RootCertStore::empty();
        for certificate in read(ca, pem::certificates)? {
            roots.add(certificate).map_err(|error| unusable(ca, error))?;
        }
        let mut config = ClientConfig::builder_with_provider(Arc::new(default_provider()))
            .with_safe_default_protocol_versions()
            .map_err(|error| unusable(ca, error))?
            .with_root_certificates(roots)
            .with_no_client_auth();
        config.alpn_protocols = vec![protocol.into()];
        Ok(Some(TlsClient {
            connector: Arc::new(config).into(),
            name: self.tls_name.clone(),
        }))
    }
}

fn read<T>(path: &Path, parse: fn(&[u8]) -> std::result::Result<T, pem::Problem>) -> Result<T> {
    let mut bytes = Vec::new();
    let read = File::open(path).and_then(|file| file.take(FILE_BYTES_MAX).read_to_end(&mut bytes));
    read.map_err(|error| unusable(path, error))?;
    parse(&bytes).map_err(|problem| unusable(path, problem))
}

fn unusable(path: &Path, why: impl std::fmt::Display) -> Error {
    let detail = format!("cannot use {} for TLS: {why}", path.display());
    Error::invalid(detail, "give PEM files, and the key that belongs to the certificate")
}
