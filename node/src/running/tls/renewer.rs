//! The connections of `meshkit-node certs renew-all`.

use std::sync::Arc;

use api_input::pem;
use raft::env::BoxStream;
use rustls::pki_types::{CertificateDer, ServerName};
use rustls::{ClientConfig, RootCertStore};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;

use super::verify::NodeVerifier;
use crate::certs::authority::Authority;
use crate::certs::identity::Identity;
use crate::certs::issue;
use crate::config::address::host_and_port;

/// Connects to nodes and witnesses as the mesh's renewer. It accepts their certificates even after they have expired.
#[derive(Debug)]
pub struct RenewerDial(Arc<ClientConfig>);

impl RenewerDial {
    /// Issues itself a certificate for a day. The key exists only in this process's memory.
    ///
    /// # Errors
    /// The CA cannot sign, or its bundle cannot be used.
    pub fn new(ca: &Authority, mesh: &str) -> Result<Self, Box<dyn std::error::Error>> {
        let own = Identity::Renewer { mesh: mesh.to_owned() };
        let issued = issue::issue(ca, &own, &[], 1)?;
        let chain = pem::certificates(issued.certificate.as_bytes()).map_err(|problem| problem.to_string())?;
        let key = pem::private_key(issued.key.as_bytes()).map_err(|problem| problem.to_string())?;

        let mut roots = RootCertStore::empty();
        for authority in pem::certificates(ca.bundle().as_bytes()).map_err(|problem| problem.to_string())? {
            roots.add(authority)?;
        }
        let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
        let verifier = NodeVerifier::new(Arc::new(roots), provider.clone(), own).for_renewal();

        let mut config = ClientConfig::builder_with_provider(provider)
            .with_protocol_versions(&[&rustls::version::TLS13])?
            .dangerous()
            .with_custom_certificate_verifier(Arc::new(verifier))
            .with_client_auth_cert(chain, key)?;
        config.alpn_protocols = vec![b"h2".to_vec()];
        config.resumption = rustls::client::Resumption::disabled();
        Ok(Self(Arc::new(config)))
    }

    /// Returns a connection to `host:port`, and the certificate whose key the host has proved to have. The caller sets
    /// a deadline.
    ///
    /// # Errors
    /// The host cannot be reached, or is no node or witness of this mesh.
    pub async fn dial(&self, address: &str) -> Result<(BoxStream, CertificateDer<'static>), String> {
        let (host, port) = host_and_port(address)?;
        let name = ServerName::try_from(api_input::address::without_zone(host).to_owned());
        let name = name.map_err(|error| error.to_string())?;

        let stream = TcpStream::connect((host, port)).await;
        let stream = stream.map_err(|error| error.to_string())?;
        let stream = TlsConnector::from(self.0.clone()).connect(name, stream).await;
        let stream = stream.map_err(|error| match error.get_ref().and_then(|inner| inner.downcast_ref()) {
            Some(rustls::Error::General(why)) => why.clone(),
            _ => error.to_string(),
        })?;

        let leaf = stream.get_ref().1.peer_certificates().and_then(<[_]>::first);
        let leaf = leaf.ok_or("it presented no certificate")?.clone().into_owned();
        Ok((Box::new(stream), leaf))
    }
}
