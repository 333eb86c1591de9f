//! The flags of `mesh agent` and `mesh proxy`.

use std::{net::SocketAddr, path::PathBuf, time::Duration};

use api_client::{Error, Result};
use clap::{Args, ValueEnum};
use http::Uri;

use crate::{health::Check, http::tls::TlsOptions, key::KeySource, reads::ReadRule};

/// The longest value of any duration.
const DURATION_MAX: Duration = Duration::from_secs(3_600);

/// Arguments of `mesh agent`.
#[derive(Debug, Args)]
pub struct AgentOptions {
    /// The service to join
    #[arg(long, value_name = "NAME")]
    pub(crate) service: String,
    /// The namespace of the requests' keys [default: the service's name]
    #[arg(long, value_name = "NAME")]
    pub(crate) namespace: Option<String>,
    /// Run one process for each owned shard, and route no requests; {shard} in the command becomes its number
    #[arg(long, conflicts_with_all = ["listen", "upstream", "key", "reads", "cache", "hooks", "namespace"])]
    pub(crate) per_shard: bool,
    /// The address for clients and other agents, such as 0.0.0.0:8080
    #[arg(long, value_name = "ADDRESS", required_unless_present = "per_shard")]
    pub(crate) listen: Option<SocketAddr>,
    /// The address at which the command listens, such as 127.0.0.1:8081
    #[arg(long, value_name = "ADDRESS", required_unless_present = "per_shard")]
    pub(crate) upstream: Option<SocketAddr>,
    /// The address at which others reach --listen [default: this machine's address toward the mesh]
    #[arg(long, value_name = "HOST:PORT", value_parser = api_input::address::bracket)]
    pub(crate) advertise: Option<String>,
    /// The way in which the service forgets a shard that it has lost; required for an exclusive namespace
    #[arg(long, value_name = "HOW", value_enum)]
    pub(crate) cache: Option<Cache>,
    /// Post to URL/prepare, /start, /stop and /abandon when a shard comes or goes
    #[arg(long, value_name = "URL", value_parser = hooks_url, required_if_eq("cache", "hooks"))]
    pub(crate) hooks: Option<Uri>,
    /// At a split or merge, post once to URL/resize instead of /stop and /start
    #[arg(long, requires = "hooks")]
    pub(crate) resize_hook: bool,
    /// The longest wait for a hook's response
    #[arg(long, value_name = "DURATION", default_value = "20s", value_parser = duration)]
    pub(crate) hook_timeout: Duration,
    /// Keep the owned shards in this JSON file
    #[arg(long, value_name = "FILE", value_parser = api_input::path::parse, conflicts_with = "per_shard")]
    pub(crate) shards_file: Option<PathBuf>,
    /// The health check: tcp, http:PATH or grpc
    #[arg(long, value_name = "CHECK", default_value = "tcp")]
    pub(crate) health: Check,
    /// The longest wait for the command to become healthy
    #[arg(long, value_name = "DURATION", default_value = "60s", value_parser = duration)]
    pub(crate) start_timeout: Duration,
    /// Send a request without a key to the local service, or refuse it with 400
    #[arg(long, value_name = "HOW", value_enum, default_value = "refuse")]
    pub(crate) no_key: NoKey,
    /// Ask for a shorter lease than the mesh's, so that a frozen machine's shards move sooner
    #[arg(long, value_name = "DURATION", value_parser = duration)]
    pub(crate) lease: Option<Duration>,
    /// After a crash, keep the shards this long for an agent with the same name
    #[arg(long, value_name = "DURATION", default_value = "0s", value_parser = duration)]
    pub(crate) restart_wait: Duration,
    /// The peer's zone
    #[arg(long, value_name = "NAME")]
    pub(crate) zone: Option<String>,
    /// The peer's relative capacity: twice the weight, twice the shards [default: 100]
    #[arg(long, value_name = "N")]
    pub(crate) weight: Option<u32>,
    /// The folder of exit proofs [default: $MESH_RUN_DIR, or /tmp/meshkit-UID]
    #[arg(long, value_name = "DIR", value_parser = api_input::path::parse)]
    pub(crate) state_dir: Option<PathBuf>,
    #[command(flatten)]
    pub(crate) routing: RoutingOptions,
    /// The service's command
    #[arg(last = true, required = true, value_name = "COMMAND")]
    pub(crate) command: Vec<String>,
}

/// Arguments of `mesh proxy`.
#[derive(Debug, Args)]
pub struct ProxyOptions {
    /// The namespace of the requests' keys
    #[arg(long, value_name = "NAME")]
    pub(crate) namespace: String,
    /// The address for clients, such as 127.0.0.1:8080
    #[arg(long, value_name = "ADDRESS", required_unless_present = "admin")]
    pub(crate) listen: Option<SocketAddr>,
    #[command(flatten)]
    pub(crate) routing: RoutingOptions,
}

#[derive(Debug, Args)]
pub(crate) struct RoutingOptions {
    /// The place of a request's key: header:NAME, path:N, query:NAME or cookie:NAME; repeatable, the first match wins
    // It replaces the global flag `--key`, and the parser needs both to have one type.
    #[arg(long, value_name = "PLACE", value_parser = |text: &str| text.parse::<KeySource>().map(|_| PathBuf::from(text)))]
    key: Vec<PathBuf>,
    /// Requests that a hot key's readers may serve: METHOD or METHOD:/PATH; repeatable [default: none]
    #[arg(long, value_name = "RULE")]
    reads: Vec<ReadRule>,
    /// The address for /readyz, /livez, /metrics and /locate
    #[arg(long, value_name = "ADDRESS")]
    pub admin: Option<SocketAddr>,
    /// The longest wait for a key's owner
    #[arg(long, value_name = "DURATION", default_value = "10s", value_parser = duration)]
    pub hold: Duration,
    /// The longest wait for running requests, and for a process after SIGTERM
    #[arg(long, value_name = "DURATION", default_value = "10s", value_parser = duration)]
    pub drain: Duration,
    /// The time for which requests are still forwarded after SIGTERM and the hand-over
    #[arg(long, value_name = "DURATION", default_value = "5s", value_parser = duration)]
    pub linger: Duration,
    /// The longest wait for the start of a response
    #[arg(long, value_name = "DURATION", default_value = "60s", value_parser = duration)]
    pub response_timeout: Duration,
    #[command(flatten)]
    pub tls: TlsOptions,
}

/// The keys' places, the reads, and the time limits.
pub(crate) struct Rules {
    pub keys: Vec<KeySource>,
    pub reads: Vec<ReadRule>,
    /// True if a request without a key is served here.
    pub takes_keyless: bool,
    pub hold: Duration,
    pub drain: Duration,
    pub response_timeout: Duration,
}

impl RoutingOptions {
    pub fn rules(&self, no_key: NoKey) -> Result<Rules> {
        let keys = Vec::from_iter(self.key.iter().filter_map(|text| text.to_str()?.parse().ok()));
        if keys.is_empty() {
            let hint = "name the key's place, such as --key path:2 for /orders/42";
            return Err(Error::invalid("cannot route requests: --key is missing", hint));
        }
        Ok(Rules {
            keys,
            reads: self.reads.clone(),
            takes_keyless: no_key == NoKey::Local,
            hold: self.hold,
            drain: self.drain,
            response_timeout: self.response_timeout,
        })
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum Cache {
    /// It keeps nothing between requests
    None,
    /// It drops a cached value if the header Mesh-Token has changed
    Token,
    /// It drops a shard in the hooks /stop and /start
    Hooks,
    /// The agent restarts it before it serves a shard for the second time
    Restart,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum NoKey {
    Refuse,
    Local,
}

fn duration(text: &str) -> std::result::Result<Duration, String> {
    match api_input::duration::parse(text) {
        Ok(duration) if duration <= DURATION_MAX => Ok(duration),
        Ok(_) => Err("give at most 1h".to_owned()),
        Err(error) => Err(error.to_string()),
    }
}

fn hooks_url(text: &str) -> std::result::Result<Uri, &'static str> {
    let url = text.parse::<Uri>().ok();
    url.filter(|url| url.scheme_str() == Some("http") && url.query().is_none())
        .ok_or("give a URL without a query, such as http://127.0.0.1:8081/mesh")
}
