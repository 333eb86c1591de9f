//! Dialling other nodes.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use api_input::duration::humanize;
use api_quic::Resolver;
use futures::FutureExt;
use futures::future::BoxFuture;
use rustls::pki_types::ServerName;
use tokio::net::TcpStream;
use tokio::time::Instant;
use tokio_rustls::TlsConnector;

use raft::env::{BoxStream, ConnInfo, Dial, PeerIdentity, Purpose, Target, Transport};

use super::trust::Side;
use super::{Certificates, expiry};
use crate::certs::identity::Identity;
use crate::config::address::host_and_port;
use crate::running::link::QuicDial;

/// Silence after which a link over QUIC is dropped. This leaves time to fall back to TCP within the mesh lease.
const QUIC_SILENCE_MAX: Duration = Duration::from_secs(2);

/// The production [`Dial`]: TCP, then TLS with both sides' certificates.
#[derive(Debug)]
pub struct TlsDial {
    certificates: Arc<Certificates>,
    /// Timeout for connecting and the handshake together.
    timeout: Duration,
    resolver: Resolver,
}

impl TlsDial {
    /// Creates a dialler that uses `certificates`. Each attempt ends after `timeout`.
    pub fn new(certificates: Arc<Certificates>, timeout: Duration) -> Self {
        Self {
            certificates,
            timeout,
            resolver: Resolver::new(|error| tracing::warn!(%error, "DNS lookups are slow or fail")),
        }
    }

    /// Returns the host of `address`, and the socket addresses to try.
    async fn look_up<'a>(&self, address: &'a str, deadline: Instant) -> io::Result<(&'a str, Vec<SocketAddr>)> {
        let (host, port) = host_and_port(address).map_err(|why| io::Error::new(io::ErrorKind::InvalidInput, why))?;
        let addresses = self.resolver.resolve(host, port, deadline).await;
        Ok((host, addresses.map_err(io::Error::other)?))
    }

    async fn connect(&self, to: &Target, host: &str, addresses: &[SocketAddr]) -> io::Result<(BoxStream, ConnInfo)> {
        let stream = TcpStream::connect(addresses).await;
        let stream = stream
            .map_err(|error| io::Error::new(error.kind(), format!("{error}{}", self.resolver.stale_note(host))))?;
        stream.set_nodelay(true)?;
        let peer = stream.peer_addr()?;
        let current = self.certificates.current();
        let config = match to.purpose {
            Purpose::Raft => current.dial_raft.clone(),
            Purpose::Api => current.dial_api.clone(),
            Purpose::Link if self.certificates.not_after() < SystemTime::now() => {
                let why = crate::certs::describe_expired(self.certificates.not_after_s());
                return Err(denied(&format!("this node's certificate {why}")));
            }
            Purpose::Link => current.dial_link.clone(),
        };
        // The name is sent as SNI for proxies that route by it. The verifier checks the SPIFFE id instead.
        let name = ServerName::try_from(api_input::address::without_zone(host).to_owned())
            .map_err(|error| io::Error::new(io::ErrorKind::InvalidInput, error))?;
        let stream = TlsConnector::from(config).connect(name, stream).await;
        let stream = stream.map_err(|error| match error.get_ref().and_then(|inner| inner.downcast_ref()) {
            Some(rustls::Error::General(why)) if to.purpose == Purpose::Link => denied(why),
            Some(refusal) => match expiry::describe_error(refusal) {
                Some(why) => io::Error::new(error.kind(), format!("the certificate of {} {why}", to.address)),
                None => error,
            },
            None => error,
        })?;
        let identity = self
            .certificates
            .register_connection(Side::Dialled, stream.get_ref().1.peer_certificates(), &current)?
            .ok_or_else(|| denied("the server presented no certificate"))?;
        if let Some(node) = to.node {
            let found = Identity::parse(&identity.uri);
            if !matches!(found, Some(Identity::Node { node: found, .. }) if found == node.0) {
                return Err(io::Error::new(
                    io::ErrorKind::PermissionDenied,
                    format!("{} identifies as {}, not as node {}", to.address, identity.uri, node.0),
                ));
            }
        }
        let transport = match to.purpose {
            Purpose::Raft => Transport::Raft,
            Purpose::Api | Purpose::Link => Transport::H2,
        };
        let info = ConnInfo {
            peer,
            identity: Some(identity),
            transport: Some(transport),
            tls: true,
        };
        Ok((Box::new(stream), info))
    }
}

fn denied(why: &str) -> io::Error {
    io::Error::new(io::ErrorKind::PermissionDenied, why)
}

impl QuicDial for TlsDial {
    fn dial_quic<'a>(
        &'a self,
        host: &'a str,
        address: SocketAddr,
    ) -> BoxFuture<'a, io::Result<(api_quic::Client, PeerIdentity)>> {
        async move {
            let current = self.certificates.current();
            let transport = api_quic::config::Transport {
                silence_max: QUIC_SILENCE_MAX,
                ping_interval: Some(QUIC_SILENCE_MAX / 4),
                ..Default::default()
            };
            let config = api_quic::config::client(&current.dial_link, &transport).map_err(io::Error::other)?;
            let dialled = api_quic::dial(address, api_input::address::without_zone(host), config)
                .await
                .map_err(io::Error::other)?;
            let chain = api_quic::peer_certificates(dialled.client().connection());
            let identity = self
                .certificates
                .register_connection(Side::Dialled, Some(&chain), &current)?;
            let identity = identity.ok_or_else(|| denied("the server presented no certificate"))?;
            Ok((dialled.client().clone(), identity))
        }
        .boxed()
    }
}

impl Dial for TlsDial {
    fn resolve<'a>(&'a self, address: &'a str, deadline: Instant) -> BoxFuture<'a, io::Result<()>> {
        async move { self.look_up(address, deadline).await.map(drop) }.boxed()
    }

    fn dial<'a>(&'a self, to: &'a Target) -> BoxFuture<'a, io::Result<(BoxStream, ConnInfo)>> {
        async move {
            let (host, addresses) = self.look_up(&to.address, Instant::now() + self.timeout).await?;
            match tokio::time::timeout(self.timeout, self.connect(to, host, &addresses)).await {
                Ok(connected) => connected,
                Err(_) => Err(io::Error::new(
                    io::ErrorKind::TimedOut,
                    format!("no connection to {} within {}", to.address, humanize(self.timeout)),
                )),
            }
        }
        .boxed()
    }
}
