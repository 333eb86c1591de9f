//! Builds QUIC settings from TLS configurations and limits.

use std::{io, net::SocketAddr, sync::Arc, time::Duration};

use quinn::{
    Endpoint, EndpointConfig, IdleTimeout, TokioRuntime, TransportConfig, VarInt,
    crypto::rustls::{QuicClientConfig, QuicServerConfig},
};

use crate::{ALPN, Error};

/// Maximum number of unidirectional streams that the peer may open. HTTP/3 needs three (RFC 9114 §6.2), and some peers
/// add a grease stream.
const UNIDIRECTIONAL_MAX: u32 = 8;

/// Limits of one connection.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Transport {
    /// Maximum number of concurrent requests from the peer. 0 on a client.
    pub requests_max: u32,
    /// Receive window of one stream, in bytes.
    pub stream_window_bytes: u32,
    /// Receive window of the whole connection, in bytes.
    pub connection_window_bytes: u32,
    /// Maximum unacknowledged bytes buffered for sending, over all streams.
    pub send_window_bytes: u64,
    /// Idle timeout.
    pub silence_max: Duration,
    /// Keep-alive interval on an idle connection. `None` disables pings.
    pub ping_interval: Option<Duration>,
}

impl Default for Transport {
    /// Returns settings for a client.
    fn default() -> Self {
        Self {
            requests_max: 0,
            stream_window_bytes: 1024 * 1024,
            connection_window_bytes: 8 * 1024 * 1024,
            send_window_bytes: 2 * 1024 * 1024,
            silence_max: Duration::from_secs(30),
            ping_interval: Some(Duration::from_secs(10)),
        }
    }
}

impl Transport {
    fn build(&self) -> Result<Arc<TransportConfig>, Error> {
        let silence = IdleTimeout::try_from(self.silence_max).map_err(|error| Error::Config(error.to_string()))?;
        let mut config = TransportConfig::default();
        config
            .max_concurrent_bidi_streams(VarInt::from_u32(self.requests_max))
            .max_concurrent_uni_streams(VarInt::from_u32(UNIDIRECTIONAL_MAX))
            .stream_receive_window(VarInt::from_u32(self.stream_window_bytes))
            .receive_window(VarInt::from_u32(self.connection_window_bytes))
            .send_window(self.send_window_bytes)
            .max_idle_timeout(Some(silence))
            .keep_alive_interval(self.ping_interval)
            // QUIC datagrams are not used.
            .datagram_receive_buffer_size(None);
        Ok(Arc::new(config))
    }
}

/// Derives a server's QUIC TLS configuration from its TCP one: TLS 1.3 with [`ALPN`], and the same certificates.
///
/// # Errors
/// The configuration has no cipher suite that QUIC needs.
pub fn server_tls(tls: &rustls::ServerConfig) -> Result<Arc<QuicServerConfig>, Error> {
    let mut tls = tls.clone();
    tls.alpn_protocols = vec![ALPN.to_vec()];
    // Disables 0-RTT, because an attacker can replay early data.
    tls.max_early_data_size = 0;
    let tls = QuicServerConfig::try_from(tls).map_err(|error| Error::Config(error.to_string()))?;
    Ok(Arc::new(tls))
}

/// Returns a server's settings. A connection follows a client whose address changes, as after a NAT rebinding (RFC 9000 §9).
///
/// # Errors
/// `transport.silence_max` exceeds QUIC's maximum.
pub fn server(tls: Arc<QuicServerConfig>, transport: &Transport) -> Result<quinn::ServerConfig, Error> {
    let mut config = quinn::ServerConfig::with_crypto(tls);
    config.transport_config(transport.build()?);
    config.migration(true);
    Ok(config)
}

/// Derives a client's settings from its TCP TLS configuration, with the same authorities and certificate.
///
/// # Errors
/// The configuration has no cipher suite that QUIC needs, or `transport.silence_max` exceeds QUIC's maximum.
pub fn client(tls: &rustls::ClientConfig, transport: &Transport) -> Result<quinn::ClientConfig, Error> {
    let mut tls = tls.clone();
    tls.alpn_protocols = vec![ALPN.to_vec()];
    tls.enable_early_data = false;
    let tls = QuicClientConfig::try_from(tls).map_err(|error| Error::Config(error.to_string()))?;
    let mut config = quinn::ClientConfig::new(Arc::new(tls));
    config.transport_config(transport.build()?);
    Ok(config)
}

/// Creates a server endpoint on a bound UDP socket. Must be called inside a tokio runtime. With the default `endpoint`
/// configuration, clients of an earlier process get no stateless reset from this one.
///
/// # Errors
/// The socket cannot be used.
pub fn server_endpoint(
    socket: std::net::UdpSocket,
    config: quinn::ServerConfig,
    endpoint: EndpointConfig,
) -> io::Result<Endpoint> {
    Endpoint::new(endpoint, Some(config), socket, Arc::new(TokioRuntime))
}

/// Creates a client endpoint for servers in the address family of `server`. Must be called inside a tokio runtime. One
/// endpoint carries any number of connections.
///
/// # Errors
/// No socket could be opened.
pub fn client_endpoint(server: SocketAddr) -> io::Result<Endpoint> {
    let any: SocketAddr = match server {
        SocketAddr::V4(_) => ([0u8; 4], 0).into(),
        SocketAddr::V6(_) => ([0u16; 8], 0).into(),
    };
    Endpoint::client(any)
}
