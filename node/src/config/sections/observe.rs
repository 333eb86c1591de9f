//! `[audit]`, `[log]` and `[telemetry]`.

use std::net::SocketAddr;
use std::path::PathBuf;

use crate::config::settings::{section, within};
use crate::config::value::words;

words! {
    /// The format of log lines.
    pub enum LogFormat {
        /// Human-readable lines.
        Text = "text",
        /// One JSON object per line.
        Json = "json",
    }
}

words! {
    /// The minimum severity that is logged.
    pub enum LogLevel {
        /// Failures that need attention now.
        Error = "error",
        /// Conditions that may need attention.
        Warn = "warn",
        /// Normal events.
        Info = "info",
        /// Details for debugging.
        Debug = "debug",
        /// Everything.
        Trace = "trace",
    }
}

section! {
    /// Local copy of the replicated audit trail, in files named `audit-<number>.jsonl`. The node writes a line for each
    /// record that it applies, and for each request that it rejects for scope or rate.
    pub struct Audit {
        /// The directory of the files. If unset, `audit` in `node.data_dir` is used.
        directory: Option<PathBuf> = None;
        /// Size at which a file is rotated.
        file_bytes_max: u64 = 33_554_432_u64 => within(4_096, 17_179_869_184);
        /// Number of files to keep. The oldest are deleted. 0: no files are written.
        files_max: u64 = 8_u64 => within(0, 10_000);
    }
}

section! {
    /// Logging to standard error. Reloaded on SIGHUP, except for `format`.
    pub struct Log {
        /// `error`, `warn`, `info`, `debug` or `trace`.
        level: LogLevel = LogLevel::Info;
        /// Levels for single components, such as `raft=debug,api_server=trace`. Components are `access`, `api_server`,
        /// `controllers`, `node`, `raft` and `raft_rocksdb`, their modules (`raft::net`), and libraries such as `h2`.
        filter: String = "" => within(0, 1_024);
        /// `text` or `json`.
        format: LogFormat = LogFormat::Text;
    }
}

section! {
    /// Metrics and traces. The API listener always serves metrics at `/metrics`.
    pub struct Telemetry {
        /// Loopback address of an additional listener that serves only `/metrics`, without TLS. Off if unset.
        metrics_listen: Option<SocketAddr> = None;
        /// The collector that receives traces as OTLP over gRPC, such as `http://127.0.0.1:4317`. There is no TLS, so
        /// use this machine or a trusted network. Tracing is off if unset.
        otlp_endpoint: Option<String> = None;
        /// Number of requests per thousand that start a trace, among those without a trace context.
        otlp_sampled_per_1000: u64 = 1_000_u64 => within(0, 1_000);
    }
}
