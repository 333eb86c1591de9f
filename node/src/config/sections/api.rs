//! `[api]`, `[tls]` and `[limits]`: the client-facing settings.

use std::net::{Ipv4Addr, SocketAddr};
use std::path::PathBuf;

use crate::config::settings::{section, within};

section! {
    /// The API listener: gRPC and REST over HTTP/3, HTTP/2 and HTTP/1.1, always with TLS.
    pub struct Api {
        /// Address and port to listen on.
        listen: SocketAddr = (Ipv4Addr::LOCALHOST, 7401);
        /// Also serve HTTP/3, over UDP on the same address and port, with the same certificates. Clients use TCP if UDP
        /// is blocked.
        http3: bool = true;
        /// The `host:port` at which clients and other nodes reach the API. If unset, the address in `mesh.members` is
        /// used.
        advertise: Option<String> = None => within(3, 261);
        /// Deadline of a request that does not set one.
        request_timeout_default_ms: u64 = 10_000_u64 => within(100, 3_600_000);
        /// Maximum deadline that a request can set.
        request_timeout_max_ms: u64 = 120_000_u64 => within(100, 3_600_000);
        /// Timeout of a long poll that does not set one.
        long_poll_default_ms: u64 = 30_000_u64 => within(100, 3_600_000);
        /// Maximum timeout that a long poll can set.
        long_poll_max_ms: u64 = 60_000_u64 => within(100, 3_600_000);
        /// A connection without active requests is closed after this time. A request is active once its headers have
        /// arrived.
        idle_timeout_ms: u64 = 300_000_u64 => within(1_000, 86_400_000);
        /// Idle timeout for a connection that has not yet carried an authenticated request.
        idle_timeout_anonymous_ms: u64 = 10_000_u64 => within(100, 86_400_000);
        /// If a client reads nothing of a response for this long, its connection is closed.
        write_timeout_ms: u64 = 30_000_u64 => within(100, 3_600_000);
        /// Interval between keep-alive pings on a silent HTTP/2 or HTTP/3 connection.
        ping_interval_ms: u64 = 20_000_u64 => within(1_000, 3_600_000);
        /// Timeout for the response to a keep-alive ping.
        ping_timeout_ms: u64 = 20_000_u64 => within(100, 600_000);
        /// Maximum time spent reading and discarding the body of a rejected request.
        drain_timeout_ms: u64 = 1_000_u64 => within(10, 60_000);
        /// Timeout for connecting to the leader to forward a request.
        forward_connect_timeout_ms: u64 = 3_000_u64 => within(100, 60_000);
        /// Time for which a paginated list stays pinned in memory for its next page.
        pinned_list_ms: u64 = 120_000_u64 => within(1_000, 3_600_000);
        /// A watch that reads none of its pending events for this long ends with `watch_too_slow` and a resume token.
        watch_stall_timeout_ms: u64 = 10_000_u64 => within(100, 3_600_000);
    }
}

section! {
    /// This node's certificates, for both listeners and for connecting to other nodes. Reloaded on SIGHUP and when a
    /// file changes. Connections stay open, unless the remote side's CA was removed from the bundle.
    pub struct Tls {
        /// PEM bundle of the certificate authorities whose nodes and clients are trusted.
        ca_file: PathBuf = "/etc/meshkit/ca.crt";
        /// This node's certificate (with intermediates, if any), PEM.
        cert_file: PathBuf = "/etc/meshkit/node.crt";
        /// This node's private key, PEM. Only the node's user should be able to read it.
        key_file: PathBuf = "/etc/meshkit/node.key";
        /// Timeout for a TLS handshake.
        handshake_timeout_ms: u64 = 5_000_u64 => within(100, 60_000);
        /// Maximum concurrent handshakes per listener. Further TCP connections wait. Further QUIC connections are
        /// refused, and those clients fall back to TCP.
        handshakes_max: u64 = 256_u64 => within(1, 65_536);
        /// Interval between checks for changes to the files of `[tls]`, `[auth]` and `[attestation]`. A change is
        /// loaded once two consecutive checks see the same state.
        reload_interval_ms: u64 = 2_000_u64 => within(50, 3_600_000);
    }
}

section! {
    /// Limits on the load that clients can put on this node.
    pub struct Limits {
        /// Maximum open connections on the API listener. Further ones serve only `/livez` and `/readyz`. Every peer
        /// and every router needs one. A node takes fewer if its hard limit of open files is too low.
        connections_max: u64 = 32_768_u64 => within(1, 1_000_000);
        /// Maximum open connections per address (for IPv6, per /64 network) that have not yet carried an authenticated
        /// request. All clients behind a load balancer that hides their addresses share this limit.
        connections_per_address_anonymous_max: u64 = 256_u64 => within(1, 1_000_000);
        /// Maximum concurrent requests on one HTTP/2 or HTTP/3 connection.
        streams_per_connection_max: u64 = 256_u64 => within(1, 10_000);
        /// Number of concurrent QUIC handshakes above which clients must validate their address first. Validation costs
        /// one more round trip and keeps out spoofed addresses.
        quic_handshakes_unproved_max: u64 = 64_u64 => within(0, 65_536);
        /// Maximum concurrent authenticated requests on the listener. A request counts until its response is written.
        /// Further requests get `resource_exhausted`.
        requests_in_flight_max: u64 = 4_096_u64 => within(1, 1_000_000);
        /// Maximum concurrent requests without a credential, such as health checks and rejected requests. They are
        /// counted separately.
        requests_in_flight_anonymous_max: u64 = 256_u64 => within(1, 1_000_000);
        /// Percentage of `requests_in_flight_max`, `long_polls_max` and `watches_max` that one principal can use.
        /// Further requests get `rate_limited`.
        principal_share_percent: u64 = 50_u64 => within(1, 100);
        /// Size of each of two reserves on top of those three limits, in percent: one for all principals,
        /// one for admins. A principal gets at most an eighth of a reserve. 0: no reserves.
        reserve_percent: u64 = 5_u64 => within(0, 100);
        /// Signature checks per second and address on connections that have just sent a bad token. Further
        /// unknown tokens on those connections get `rate_limited`. 0: no limit.
        auth_retries_per_second_max: u64 = 100_u64 => within(0, 1_000_000);
        /// Maximum requests per second from one principal to this node. Further requests get `rate_limited`, which the
        /// audit trail records. 0: only the principal's share applies.
        requests_per_second_max: u64 = 50_000_u64 => within(0, 1_000_000_000);
        /// Burst size for `requests_per_second_max`.
        requests_burst_max: u64 = 100_000_u64 => within(1, 1_000_000_000);
        /// Maximum concurrent long polls. They also count towards `requests_in_flight_max`.
        long_polls_max: u64 = 1_024_u64 => within(1, 1_000_000);
        /// Maximum size of a request's body.
        body_bytes_max: u64 = 1_048_576_u64 => within(1_024, 67_108_864);
        /// Maximum size of a request's headers.
        header_bytes_max: u64 = 65_536_u64 => within(8_192, 1_048_576);
        /// Maximum number of headers in an HTTP/1.1 request.
        headers_max: u64 = 100_u64 => within(16, 1_000);
        /// Maximum size of a bearer token.
        token_bytes_max: u64 = 16_384_u64 => within(256, 65_536);
        /// Maximum bytes of a rejected request's body that are read and discarded, so that the client receives the
        /// error.
        drain_bytes_max: u64 = 2_097_152_u64 => within(0, 67_108_864);
        /// Page size of a list request that does not set one.
        page_items_default: u64 = 100_u64 => within(1, 1_000);
        /// Maximum page size.
        page_items_max: u64 = 1_000_u64 => within(1, 1_000);
        /// Maximum number of paginated lists pinned in memory for their next page. Other lists are read from history.
        pinned_lists_max: u64 = 64_u64 => within(0, 65_536);
        /// Size of the cache for encoded pages of shards. It serves identical requests, such as those of routers that
        /// start together. 0: no cache.
        kept_pages_bytes_max: u64 = 67_108_864_u64 => within(0, 17_179_869_184);
        /// Maximum concurrent backups. Further requests get `resource_exhausted`.
        backups_max: u64 = 2_u64 => within(1, 1_000);
        /// Maximum concurrent watches. They do not count as requests, but each uses a stream of its connection.
        watches_max: u64 = 50_000_u64 => within(1, 1_000_000);
        /// Maximum number of large snapshots that are being sent to watches. Further ones are refused with a retry time.
        watch_snapshots_max: u64 = 64_u64 => within(1, 100_000);
        /// Memory for events that watches have not read yet, shared by all watches. Events that do not fit are read
        /// from history.
        watch_backlog_bytes_max: u64 = 67_108_864_u64 => within(65_536, 17_179_869_184);
        /// Maximum number of revisions by which a watch may fall behind after it has caught up. It then ends with
        /// `watch_too_slow`.
        watch_lag_revisions_max: u64 = 100_000_u64 => within(100, 1_000_000_000);
    }
}
