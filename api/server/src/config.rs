//! Configuration of the API server.

use serde::{Deserialize, Serialize};

/// Limits on the resources that clients can use. All are enforced before any work is done.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Limits {
    /// Maximum request body size, in bytes.
    pub body_bytes_max: usize,
    /// Maximum size of a request's header block, in bytes.
    pub header_bytes_max: u32,
    /// Maximum number of headers in an HTTP/1.1 request.
    pub headers_max: usize,
    /// Maximum bearer token length, in bytes.
    pub token_bytes_max: usize,
    /// Maximum number of bytes of a rejected body that are read and discarded, so that the client receives the error.
    pub drain_bytes_max: usize,
    /// Maximum number of open connections. Further ones are closed immediately.
    pub connections_max: usize,
    /// Maximum number of connections per address (per /64 network for IPv6) that have not yet sent an authenticated
    /// request. Further ones are closed immediately.
    pub connections_per_address_anonymous_max: usize,
    /// Maximum number of concurrent requests on one HTTP/2 or HTTP/3 connection.
    pub streams_per_connection_max: u32,
    /// Maximum number of concurrent authenticated requests, each counted until its response is written. Further ones
    /// get `resource_exhausted`.
    pub requests_in_flight_max: usize,
    /// Maximum number of concurrent unauthenticated requests, counted separately.
    pub requests_in_flight_anonymous_max: usize,
    /// One principal's maximum share of `requests_in_flight_max`, `long_polls_max` and `watches_max`, in percent.
    /// Further requests get `rate_limited`.
    pub principal_share_percent: u32,
    /// Size of each of two reserves on top of those three limits, in percent: one for all principals, one for admins.
    pub reserve_percent: u32,
    /// Signature checks per second and address on connections that have just sent a bad token. 0 means no limit.
    pub auth_retries_per_second_max: u32,
    /// Maximum requests per second from one principal to this node; 0 means no limit. Further requests get
    /// `rate_limited`.
    pub requests_per_second_max: u64,
    /// Burst size of that rate limit.
    pub requests_burst_max: u32,
    /// Maximum number of concurrent long polls. They also count towards `requests_in_flight_max`.
    pub long_polls_max: usize,
    /// Default page size.
    pub page_items_default: u32,
    /// Maximum page size.
    pub page_items_max: u32,
    /// Maximum number of lists whose view is pinned for the next page. Other lists are read from history.
    pub pinned_lists_max: usize,
    /// Size of the cache of encoded shard pages, in bytes.
    pub kept_pages_bytes_max: usize,
    /// Maximum number of concurrent backup downloads.
    pub backups_max: usize,
    /// Maximum number of open watches.
    pub watches_max: usize,
    /// Maximum number of large snapshots that are being sent to watches.
    pub watch_snapshots_max: usize,
    /// Size of the backlog that all watches share, in bytes. A watch that falls behind it reads from history.
    pub watch_backlog_bytes_max: usize,
    /// Maximum number of revisions that a watch may fall behind after it has caught up.
    pub watch_lag_revisions_max: u64,
}

impl Default for Limits {
    fn default() -> Self {
        Self {
            body_bytes_max: 1024 * 1024,
            header_bytes_max: 64 * 1024,
            headers_max: 100,
            token_bytes_max: 16 * 1024,
            drain_bytes_max: 2 * 1024 * 1024,
            connections_max: 32_768,
            connections_per_address_anonymous_max: 256,
            streams_per_connection_max: 256,
            requests_in_flight_max: 4096,
            requests_in_flight_anonymous_max: 256,
            principal_share_percent: 50,
            reserve_percent: 5,
            auth_retries_per_second_max: 100,
            requests_per_second_max: 50_000,
            requests_burst_max: 100_000,
            long_polls_max: 1024,
            page_items_default: 100,
            page_items_max: 1000,
            pinned_lists_max: 64,
            kept_pages_bytes_max: 64 * 1024 * 1024,
            backups_max: 2,
            watches_max: 50_000,
            watch_snapshots_max: 64,
            watch_backlog_bytes_max: 64 * 1024 * 1024,
            watch_lag_revisions_max: 100_000,
        }
    }
}

/// Timeouts, in milliseconds.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Deadlines {
    /// Default request timeout.
    pub request_default_ms: u64,
    /// Maximum timeout that a request can set.
    pub request_max_ms: u64,
    /// Maximum long poll timeout.
    pub long_poll_max_ms: u64,
    /// Default long poll timeout.
    pub long_poll_default_ms: u64,
    /// Idle timeout of a connection.
    pub idle_ms: u64,
    /// Idle timeout of a connection that has not yet sent an authenticated request.
    pub idle_anonymous_ms: u64,
    /// Write timeout. A connection is closed if a response makes no progress for this long.
    pub write_ms: u64,
    /// Interval between HTTP/2 pings.
    pub ping_interval_ms: u64,
    /// Timeout for the reply to a ping.
    pub ping_timeout_ms: u64,
    /// Timeout for reading and discarding a rejected body.
    pub drain_ms: u64,
    /// Timeout for connecting to the leader to forward a request.
    pub forward_connect_ms: u64,
    /// Grace period for requests in flight when the server stops.
    pub shutdown_ms: u64,
    /// Time for which a list's view stays pinned for the next page.
    pub pinned_list_ms: u64,
    /// Time for which a watch's client may leave pending messages unread.
    pub watch_stall_ms: u64,
}

impl Default for Deadlines {
    fn default() -> Self {
        Self {
            request_default_ms: 10_000,
            request_max_ms: 120_000,
            long_poll_max_ms: 60_000,
            long_poll_default_ms: 30_000,
            idle_ms: 300_000,
            idle_anonymous_ms: 10_000,
            write_ms: 30_000,
            ping_interval_ms: 20_000,
            ping_timeout_ms: 20_000,
            drain_ms: 1_000,
            forward_connect_ms: 3_000,
            shutdown_ms: 5_000,
            pinned_list_ms: 120_000,
            watch_stall_ms: 10_000,
        }
    }
}

/// Settings of the API server. Fixed for the life of the server, except for authentication, which has its own
/// [`crate::Authenticator`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Config {
    /// Limits.
    pub limits: Limits,
    /// Deadlines.
    pub deadlines: Deadlines,
    /// The port advertised for HTTP/3; `None` if HTTP/3 is not served.
    pub http3_port: Option<u16>,
    /// Maximum lifetime of a browser session, in seconds.
    pub session_max_s: u64,
}

impl Default for Config {
    fn default() -> Self {
        Self {
            limits: Limits::default(),
            deadlines: Deadlines::default(),
            http3_port: None,
            session_max_s: 3_600,
        }
    }
}
