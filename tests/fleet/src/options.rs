//! The command line of `meshkit-fleet`.

use std::{path::PathBuf, time::Duration};

use clap::Parser;
use node::LoadPattern;

/// Simulates data-plane peers against a running mesh, and checks that no shard is ever served by two peers.
///
/// Exit codes: 0 no violation · 1 a violation, or the fleet could not run · 2 usage error.
#[derive(Parser, Debug, Clone)]
#[command(name = "meshkit-fleet", version)]
pub struct Options {
    /// The context of an administrator: endpoints, CA, token.
    #[arg(long, value_name = "FILE")]
    pub context: PathBuf,
    /// The private key that signs the mesh's tokens. Each peer gets its own token.
    #[arg(long, value_name = "FILE")]
    pub jwt_key: PathBuf,
    /// The mesh's id.
    #[arg(long)]
    pub mesh: String,
    /// Number of peers.
    #[arg(long, default_value_t = 10, value_parser = clap::value_parser!(u32).range(1..=10_000))]
    pub peers: u32,
    /// Number of zones that the peers are spread over.
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u32).range(1..=100))]
    pub zones: u32,
    /// Prefix of the peers' ids.
    #[arg(long, default_value = "peer-")]
    pub prefix: String,
    /// The namespace whose shards are checked. It is created if it does not exist.
    #[arg(long, default_value = "demo")]
    pub namespace: String,
    /// Number of shards in the namespace.
    #[arg(long, default_value_t = 100, value_parser = clap::value_parser!(u32).range(1..=65_536))]
    pub shards: u32,
    /// Maximum concurrent shard moves. Defaults to the mesh's setting.
    #[arg(long)]
    pub moves_max: Option<u32>,
    /// Make the peers report load in this pattern. Without it, a peer's load is its number of shards.
    #[arg(long, value_name = "PATTERN")]
    pub load: Option<LoadPattern>,
    /// Number of peers that share a connection to each node.
    #[arg(long, default_value_t = 100, value_parser = clap::value_parser!(u32).range(1..=200))]
    pub per_connection: u32,
    /// Timeout for all peers to be alive and all shards to be served.
    #[arg(long, default_value = "60s", value_parser = duration)]
    pub ready_within: Duration,
    /// Maximum time that a shard may be unserved, once all shards have been served.
    #[arg(long, default_value = "30s", value_parser = duration)]
    pub unserved_max: Duration,
    /// Write a report to this file once every peer is alive and every shard is served.
    #[arg(long, value_name = "FILE")]
    pub ready_file: Option<PathBuf>,
    /// Read orders from stdin, one per line, and respond to each with one line of JSON. Exit when stdin ends.
    #[arg(long)]
    pub orders: bool,
    /// Exit after this time. By default, run until stopped.
    #[arg(long = "for", value_name = "DURATION", value_parser = duration)]
    pub lasts: Option<Duration>,
    /// Plant a bug: this peer keeps serving for 3 s after it acknowledges a stop.
    #[arg(long, value_name = "PEER")]
    pub plant: Option<String>,
    /// Show the SDK's logs on stderr, such as `info` or `meshkit_api_client=debug`.
    #[arg(long)]
    pub log: Option<String>,
    /// Exit when the parent process, which must have this id, exits.
    #[arg(long, value_name = "PID", hide = true)]
    pub die_with_parent: Option<i32>,
}

fn duration(text: &str) -> Result<Duration, String> {
    api_client::duration::parse(text).map_err(|error| error.to_string())
}
