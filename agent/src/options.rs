//! The flags of `mesh agent` and `mesh proxy`.

use std::{net::SocketAddr, num::NonZeroUsize, path::PathBuf, time::Duration};

use agent_relay::{Preflight, REQUESTS_MAX, Settings, TlsOptions, check_key_rule, check_request_rule};
use agent_store::FileName;
use agent_supervisor::{Check, Health, placeholder};
use api_client::{Error, Result, peer::STOP_WITHIN};
use clap::{Args, ValueEnum};
use http::{Uri, uri::Authority};
use rustls_pki_types::ServerName;
use statemachine_rules::requests::{NONE, Rules};

use crate::{
    address,
    duration::{duration, period, positive_duration, positive_period},
};

/// Added to the time limits that the flags give, for the agent's own work.
pub(crate) const MARGIN: Duration = Duration::from_secs(5);
const DRAIN: Duration = Duration::from_secs(10);
/// A kill loses data, whereas a slow request only cancels a move. This is the most that fits into the default of `--stop-timeout`.
const SAVE: Duration = Duration::from_secs(20);
/// Each process needs one of the 4,536 ports above Linux's range for outgoing connections.
const KEYS_MAX: i64 = 4_000;
const NOT_PER_KEY: [&str; 6] = ["per_shard", "upstream", "reads", "cache", "hooks", "shards_file"];

/// Arguments of `mesh agent`.
#[derive(Debug, Args)]
pub struct AgentOptions {
    /// The service to join
    #[arg(long, value_name = "NAME")]
    pub(crate) service: String,
    /// The namespace to serve [default: the service's name]
    #[arg(long, value_name = "NAME")]
    pub(crate) namespace: Option<String>,
    /// Run one process for each key, from its first request until it is idle; the command needs {port}, and may have {key}
    #[arg(long, conflicts_with_all = NOT_PER_KEY)]
    pub(crate) per_key: bool,
    /// Run one process for each owned shard; the command may have {shard} and {namespace}, and with --listen it needs {port}
    #[arg(long, conflicts_with_all = ["upstream", "reads", "cache", "hooks"])]
    pub(crate) per_shard: bool,
    /// The address for clients and other agents, such as :8080 for all interfaces
    #[arg(long, value_name = "ADDRESS", required_unless_present = "per_shard", value_parser = address::listener)]
    pub(crate) listen: Option<SocketAddr>,
    /// The address at which the command listens, such as 127.0.0.1:8081; not needed if the command has {port}
    #[arg(long, value_name = "ADDRESS", value_parser = address::upstream)]
    pub(crate) upstream: Option<Authority>,
    /// The address at which others reach --listen [default: this machine's address toward the mesh]
    #[arg(long, value_name = "HOST:PORT", value_parser = api_input::address::bracket)]
    pub(crate) advertise: Option<String>,
    /// Stop a key's process after this long without a request or an open stream
    #[arg(long, value_name = "DURATION", default_value = "5m", value_parser = positive_period)]
    #[arg(requires = "per_key", conflicts_with_all = NOT_PER_KEY, help_heading = "One process for each key")]
    pub(crate) idle: Duration,
    /// The most keys that stay awake. Once a further key is healthy, the one that has been idle longest stops; if none is idle, it gets 503
    #[arg(long, value_name = "N", default_value = "100", value_parser = clap::value_parser!(u16).range(1..=KEYS_MAX))]
    #[arg(requires = "per_key", conflicts_with_all = NOT_PER_KEY, help_heading = "One process for each key")]
    pub(crate) max_keys: u16,
    /// Let each key's {dir} follow it through this store: s3://BUCKET/PREFIX, with ?endpoint=URL for another server than AWS, or file:///FOLDER
    #[arg(long, value_name = "URL", requires = "per_key", conflicts_with_all = NOT_PER_KEY)]
    #[arg(help_heading = "One process for each key")]
    pub(crate) store: Option<String>,
    /// A file or folder in {dir} that stays behind, such as a log or a cache; repeatable
    #[arg(long, value_name = "PATH", requires = "store", value_parser = excluded_path)]
    #[arg(help_heading = "One process for each key")]
    pub(crate) exclude: Vec<FileName>,
    /// Keep every state of a key's folder for this long. The store remembers it for all agents [default: what the store remembers, or 7d]
    #[arg(long, value_name = "DURATION", value_parser = period)]
    #[arg(requires = "store", help_heading = "One process for each key")]
    pub(crate) history: Option<Duration>,
    /// Create the folder of this database in {dir} before each start. The database follows its key without this flag too
    #[arg(
        long,
        value_name = "FILE",
        requires = "store",
        help_heading = "One process for each key"
    )]
    pub(crate) sqlite: Vec<FileName>,
    /// Refuse further requests with 503 while the service has this many to answer; open streams do not count
    #[arg(long, value_name = "N", default_value_t = REQUESTS_MAX, help_heading = "Routing")]
    pub(crate) max_requests: NonZeroUsize,
    /// The way in which the service forgets a shard that it has lost; required unless the namespace's ownership is affinity
    #[arg(long, value_name = "HOW", value_enum, help_heading = "Hand-over")]
    pub(crate) cache: Option<Cache>,
    /// Post to URL/prepare, /start, /stop and /abandon when a shard comes or goes; a path such as /mesh is at the service's address, and closed to clients
    #[arg(long, value_name = "URL", value_parser = address::hooks, required_if_eq("cache", "hooks"))]
    #[arg(help_heading = "Hand-over")]
    pub(crate) hooks: Option<Uri>,
    /// At a split or merge, post once to URL/resize instead of /stop and /start
    #[arg(long, requires = "hooks", help_heading = "Hand-over")]
    pub(crate) resize_hook: bool,
    /// The longest wait for a hook's response
    #[arg(long, value_name = "DURATION", default_value = "20s", value_parser = duration, help_heading = "Hand-over")]
    pub(crate) hook_timeout: Duration,
    /// Keep the owned shards in this JSON file
    #[arg(long, value_name = "FILE", value_parser = api_input::path::parse, conflicts_with = "per_shard")]
    #[arg(help_heading = "Hand-over")]
    pub(crate) shards_file: Option<PathBuf>,
    /// Keep a shard this long after its last request or stream, for a service that saves after a delay
    #[arg(long, value_name = "DURATION", default_value = "0s", value_parser = duration, help_heading = "Hand-over")]
    pub(crate) settle: Duration,
    #[command(flatten)]
    pub(crate) health: HealthFlags,
    /// Ask for a shorter lease than the namespace's. A short one replaces a frozen machine sooner, and a long one outlasts longer outages of the mesh
    #[arg(long, value_name = "DURATION", value_parser = duration, help_heading = "Placement and recovery")]
    pub(crate) lease: Option<Duration>,
    /// After a crash, keep the shards this long for an agent with the same name
    #[arg(long, value_name = "DURATION", default_value = "0s", value_parser = duration)]
    #[arg(help_heading = "Placement and recovery")]
    pub(crate) restart_wait: Duration,
    /// The peer's zone
    #[arg(long, value_name = "NAME", help_heading = "Placement and recovery")]
    pub(crate) zone: Option<String>,
    /// The peer's relative capacity: twice the weight, twice the shards [default: 100]
    #[arg(long, value_name = "N", help_heading = "Placement and recovery")]
    pub(crate) weight: Option<u32>,
    /// The place for the keys' folders [default: $STATE_DIRECTORY, $MESH_RUN_DIR, or ~/.local/state/meshkit], and for exit proofs [default: $MESH_RUN_DIR, or else that place under --per-key, and otherwise /tmp/meshkit-UID]
    #[arg(long, value_name = "DIR", value_parser = api_input::path::parse, help_heading = "Placement and recovery")]
    pub(crate) state_dir: Option<PathBuf>,
    /// Accept a risk for which the agent would refuse the command; repeatable
    #[arg(long, value_name = "WHAT", value_enum)]
    allow: Vec<Allowance>,
    #[command(flatten)]
    pub(crate) routing: RoutingOptions,
    /// The service's command. Without --upstream, the agent writes a free port in place of {port}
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
    #[arg(long, value_name = "ADDRESS", required_unless_present = "admin", value_parser = address::listener)]
    pub(crate) listen: Option<SocketAddr>,
    #[command(flatten)]
    pub(crate) routing: RoutingOptions,
}

#[derive(Debug, Args)]
pub(crate) struct RoutingOptions {
    /// The place of a request's key: host, host:PATTERN, host:N, path:N, path:/PATTERN, header:NAME, query:NAME, cookie:NAME or json:/POINTER; repeatable, the first match wins [default: the namespace's]
    // It replaces the global flag `--key`, and the parser needs both to have one type.
    #[arg(long, value_name = "PLACE", value_parser = key_rule)]
    #[arg(help_heading = "Routing")]
    key: Vec<PathBuf>,
    /// The fate of a request without a key
    #[arg(
        long,
        value_name = "HOW",
        value_enum,
        default_value = "refuse",
        help_heading = "Routing"
    )]
    pub no_key: NoKey,
    /// Requests that a hot key's readers may serve: METHOD or METHOD:/PATH; repeatable [default: the namespace's]
    #[arg(long, value_name = "RULE", value_parser = request_rule, help_heading = "Routing")]
    reads: Vec<String>,
    /// Requests that a move may cut, such as long polls: METHOD, METHOD:/PATH or 'METHOD:/PATH HEADER=VALUE'; repeatable [default: the namespace's]
    #[arg(long, value_name = "RULE", value_parser = request_rule, help_heading = "Routing")]
    streams: Vec<String>,
    /// The address for /readyz, /livez, /metrics and /locate
    #[arg(long, value_name = "ADDRESS", value_parser = address::listener)]
    pub admin: Option<SocketAddr>,
    /// Write a line of JSON for each request to this file, or with - to standard output
    #[arg(long, value_name = "FILE", value_parser = api_input::path::parse)]
    pub access_log: Option<PathBuf>,
    /// Show the keys with the most requests at /hot-keys of --admin. Keys from cookies, headers and minting show only as hashes
    #[arg(long, requires = "admin")]
    pub hot_keys: bool,
    /// The longest wait for a key's owner
    #[arg(long, value_name = "DURATION", default_value = "10s", value_parser = duration, help_heading = "Routing")]
    pub hold: Duration,
    /// The longest wait for running requests at a move [default: 10s], and for a process after SIGTERM [default: 20s]. An idle key's process gets at least 5m
    #[arg(long, value_name = "DURATION", value_parser = duration, help_heading = "Hand-over")]
    drain: Option<Duration>,
    /// The longest wait for running requests after SIGTERM [default: 25s, or 5s more than --drain]
    #[arg(long, value_name = "DURATION", value_parser = positive_duration, help_heading = "Shutdown")]
    stop_timeout: Option<Duration>,
    /// The time for which requests are still forwarded after SIGTERM and the hand-over
    #[arg(long, value_name = "DURATION", default_value = "5s", value_parser = duration, help_heading = "Shutdown")]
    pub linger: Duration,
    /// The longest wait from the end of a request to the start of its response; gRPC calls keep their own deadlines
    #[arg(long, value_name = "DURATION", default_value = "60s", value_parser = duration, help_heading = "Routing")]
    pub response_timeout: Duration,
    #[command(flatten)]
    pub tls: TlsFlags,
}

#[derive(Debug, Clone, Args)]
pub(crate) struct HealthFlags {
    /// The health check: tcp, http:PATH or grpc
    #[arg(long, value_name = "CHECK", default_value = "tcp")]
    #[arg(help_heading = "Health checks")]
    health: Check,
    /// The time between two health checks
    #[arg(long, value_name = "DURATION", default_value = "1s", value_parser = positive_duration)]
    #[arg(help_heading = "Health checks")]
    health_interval: Duration,
    /// End the command after this many failed checks in a row
    #[arg(long, value_name = "N", default_value = "3", value_parser = clap::value_parser!(u32).range(1..))]
    #[arg(help_heading = "Health checks")]
    health_failures: u32,
    /// End the command if it answers no check and no request for this long
    #[arg(long, value_name = "DURATION", default_value = "30s", value_parser = positive_duration)]
    #[arg(help_heading = "Health checks")]
    health_timeout: Duration,
    /// The longest wait for the command to become healthy
    #[arg(long, value_name = "DURATION", default_value = "60s", value_parser = duration)]
    #[arg(help_heading = "Health checks")]
    pub start_timeout: Duration,
}

impl HealthFlags {
    pub fn settings(&self) -> Health {
        Health {
            check: self.health.clone(),
            interval: self.health_interval,
            failures: self.health_failures,
            timeout: self.health_timeout,
            start_timeout: self.start_timeout,
        }
    }
}

#[derive(Debug, Args)]
pub(crate) struct TlsFlags {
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

impl TlsFlags {
    pub fn options(&self) -> TlsOptions {
        TlsOptions {
            tls_cert: self.tls_cert.clone(),
            tls_key: self.tls_key.clone(),
            tls_ca: self.tls_ca.clone(),
            tls_name: self.tls_name.clone(),
        }
    }
}

impl AgentOptions {
    pub(crate) fn namespace(&self) -> &str {
        self.namespace.as_ref().unwrap_or(&self.service)
    }

    /// Makes `port` the service's: in its command, and as `--upstream`.
    pub(crate) fn use_port(&mut self, port: u16) {
        self.upstream = address::loopback(port);
        for word in &mut self.command {
            *word = word.replace(placeholder::PORT, &port.to_string());
        }
    }

    pub(crate) fn command_has(&self, placeholder: &str) -> bool {
        self.command.iter().any(|word| word.contains(placeholder))
    }

    pub(crate) fn allows(&self, allowance: Allowance) -> bool {
        self.allow.contains(&allowance)
    }

    /// Returns the path of the hooks, if they are at the port to which clients' requests go.
    pub(crate) fn hooks_path(&self) -> Option<&str> {
        let hooks = self.hooks.as_ref()?;
        let own_port = hooks.authority().map(|authority| authority.port_u16().unwrap_or(80));
        let is_at_service = own_port.is_none() || own_port == self.upstream.as_ref().and_then(Authority::port_u16);
        is_at_service.then(|| hooks.path())
    }
}

impl RoutingOptions {
    pub fn has_key_rules(&self) -> bool {
        !self.key.is_empty()
    }

    /// Returns the longest wait for running requests.
    pub fn drain(&self) -> Duration {
        self.drain.unwrap_or(DRAIN)
    }

    /// Returns the longest wait for a process after its stop signal.
    pub fn time_to_save(&self) -> Duration {
        self.drain.unwrap_or(SAVE)
    }

    pub fn stop_timeout(&self) -> Duration {
        self.stop_timeout.unwrap_or(STOP_WITHIN.max(self.drain() + MARGIN))
    }

    /// Returns the rules that the flags give. The namespace may declare more.
    pub fn own_rules(&self) -> Result<Rules> {
        let keys = Vec::from_iter(self.key.iter().map(|text| text.to_string_lossy().into_owned()));
        Rules::new(&keys, &self.reads, &self.streams).map_err(|why| Error::invalid(why, ""))
    }

    /// Returns the settings of a proxy.
    pub fn settings(&self) -> Settings {
        Settings {
            no_key: self.no_key.into(),
            refused_path: None,
            preflight: Preflight::ByPath,
            requests_max: 0,
            hold: self.hold,
            drain: self.drain(),
            response_timeout: self.response_timeout,
        }
    }
}

fn key_rule(text: &str) -> std::result::Result<PathBuf, &'static str> {
    if text != NONE {
        check_key_rule(text)?;
    }
    Ok(text.into())
}

fn excluded_path(text: &str) -> std::result::Result<FileName, &'static str> {
    if text.contains('*') {
        return Err("name a file or a folder, because patterns are not supported");
    }
    text.parse()
}

fn request_rule(text: &str) -> std::result::Result<String, &'static str> {
    if text != NONE {
        check_request_rule(text)?;
    }
    Ok(text.to_owned())
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum Cache {
    /// It keeps nothing between requests
    None,
    /// It drops a cached value if the header Mesh-Token has changed
    Token,
    /// It drops a shard in the hooks /stop and /start
    Hooks,
    /// The agent restarts it before a shard that it has served leaves
    Restart,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum NoKey {
    /// It gets 400
    Refuse,
    /// The service of any instance gets it
    Local,
    /// The agent makes a new key, passes it in the header Mesh-New-Key, and sets the cookie of --key
    Mint,
}

impl From<NoKey> for agent_relay::NoKey {
    fn from(flag: NoKey) -> Self {
        match flag {
            NoKey::Refuse => Self::Refuse,
            NoKey::Local => Self::Local,
            NoKey::Mint => Self::Mint,
        }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum Allowance {
    /// The command's server may listen beyond loopback, where clients can bypass the agent, or be another program's child, which the agent cannot end
    AnyListener,
    /// A key may have two processes at once, under affinity ownership or the hand-off overlap
    TwoProcesses,
    /// A key's process may read the agent's secrets and other keys' folders, and signal other processes
    Unconfined,
}
