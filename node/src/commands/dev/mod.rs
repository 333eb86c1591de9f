//! `meshkit-node dev`: a whole mesh on this machine, in real processes with real TLS.
//!
//! [`run`] prepares a directory, issues certificates and tokens, and writes a configuration per node. It starts the
//! nodes as children, waits until they are ready, writes `dev.json`, and then only monitors them. A dead child is
//! reported but never restarted, so that users can experiment with node failures.
//!
//! The mesh is ready when its nodes are. Some flags add conditions:
//!
//! - `--peers`: one more child simulates data-plane peers, and every shard of their namespace must be served.
//! - `--regions`: every passive cluster must be able to take over.
//! - `--service`: the service's namespace must be active, so that processes can join.

mod api;
mod children;
mod configs;
mod credentials;
mod detach;
mod fleet;
mod layout;
mod plan;
mod ports;
mod ready;
mod service;
mod summary;

use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, ValueEnum};

use crate::LoadPattern;
use crate::commands::printing::eprintln;
use crate::config::check::is_id;
use crate::exit::{Exit, Failure};

use tokio::time::Instant;

use api::Api;
use children::Children;
use fleet::Fleet;
use layout::Layout;
use plan::Plan;
pub use service::Ownership;

/// Timeout for the whole mesh to become ready.
const READY_TIMEOUT: Duration = Duration::from_secs(45);

/// The fencing of a development mesh.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Fencing {
    /// The active cluster needs a lease, and a witness is started.
    Lease,
    /// The operator makes sure that the old active cluster is down. There is no witness.
    Manual,
}

/// Arguments of `meshkit-node dev`.
#[derive(Clone, Debug, Args)]
pub struct Options {
    /// Number of nodes in each cluster.
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u16).range(1..=9))]
    pub nodes: u16,
    /// Number of regions. The cluster dev-1 is active; dev-2 and later ones are passive and can take over.
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u16).range(1..=8))]
    pub regions: u16,
    /// Fencing for an emergency failover [default: lease with several regions, else manual]
    #[arg(long, value_name = "HOW", ignore_case = true)]
    pub fencing: Option<Fencing>,
    /// Directory for all files of the mesh. Must be absent, empty or left by a failed start, unless --fresh is given.
    #[arg(long, default_value = "./.meshkit-dev", value_parser = crate::commands::paths::output_path())]
    pub data_dir: PathBuf,
    /// Node n (from 1) of region r (from 0) listens at this port + 10r + n, and for Raft 100 above that. The witness
    /// listens at this port. 0 picks free ports.
    #[arg(long, default_value_t = 7400, value_parser = ports::parse_base)]
    pub base_port: u16,
    /// Simulate this many data-plane peers in three zones. They register, send heartbeats and serve shards.
    #[arg(long, group = "namespace", value_parser = clap::value_parser!(u32).range(1..=2_000))]
    pub peers: Option<u32>,
    /// Create a namespace of this name for your own processes to join, and the context NAME.toml with their credential.
    #[arg(long, group = "namespace", conflicts_with = "load", value_name = "NAME", value_parser = service::parse_name)]
    pub service: Option<String>,
    /// The ownership policy of the service's namespace [default: exclusive]
    #[arg(
        long,
        requires = "service",
        conflicts_with = "peers",
        value_name = "POLICY",
        ignore_case = true
    )]
    pub ownership: Option<Ownership>,
    /// Number of shards in the service's namespace, or in the namespace `demo` of --peers.
    #[arg(long, requires = "namespace", default_value_t = 100, value_parser = clap::value_parser!(u32).range(1..=65_536))]
    pub shards: u32,
    /// Make the service's namespace elastic: its shards split, merge and move with their load.
    #[arg(long, requires = "service", conflicts_with_all = ["shards", "peers"])]
    pub elastic: bool,
    /// The most peers that serve a hot key's reads besides its owner [default: 0]
    #[arg(long, requires = "elastic", value_name = "N", value_parser = clap::value_parser!(u32).range(0..=16))]
    pub readers_max: Option<u32>,
    /// Make the peers report load in this pattern. Without it, a peer's load is its number of shards.
    #[arg(long, requires = "peers", value_name = "PATTERN", ignore_case = true)]
    pub load: Option<LoadPattern>,
    /// Delete an earlier development mesh in the directory.
    #[arg(long)]
    pub fresh: bool,
    /// Return once the mesh is ready, and leave it running. dev.pid in the directory has the process id that stops it.
    #[arg(long)]
    pub detach: bool,
    /// Marks the background process of --detach, whose directory is already prepared.
    #[arg(long, hide = true)]
    pub detached: bool,
    /// The mesh's id.
    #[arg(long, default_value = "dev", value_parser = parse_id)]
    pub mesh: String,
}

impl Options {
    fn fencing(&self) -> Fencing {
        let default = if self.regions > 1 {
            Fencing::Lease
        } else {
            Fencing::Manual
        };
        self.fencing.unwrap_or(default)
    }

    fn fleet(&self) -> Option<fleet::Spec> {
        let Self { shards, load, .. } = *self;
        self.peers.map(|peers| fleet::Spec { peers, shards, load })
    }
}

fn parse_id(text: &str) -> Result<String, String> {
    if is_id(text) {
        Ok(text.to_owned())
    } else {
        Err("not an id: use lower-case letters, digits, `.`, `_` and `-`".to_owned())
    }
}

/// Runs a development mesh until SIGTERM or SIGINT.
///
/// # Errors
/// The directory cannot be used, a port is taken, or the nodes do not become ready in time.
pub async fn run(options: &Options) -> Result<(), Failure> {
    let mut stop = crate::machine::signals::Stop::listen()?;
    let spec = options.fleet();
    let program = spec.map(|_| fleet::program()).transpose()?;
    if options.detach {
        return detach::start(options, &mut stop).await;
    }
    let layout = match options.detached {
        true => Layout::adopt(&options.data_dir)?,
        false => Layout::prepare(&options.data_dir, options.fresh)?,
    };
    let plan = Plan::new(options, &layout)?;
    let credentials = credentials::issue(&layout, &plan)?;
    let context = configs::write_all(&layout, &plan)?;

    let deadline = Instant::now() + READY_TIMEOUT;
    let mut children = Children::start(&plan)?;
    for region in &plan.regions {
        let logs = layout.file(&region.cluster);
        eprintln!("Starting {} nodes; their logs are in {}", options.nodes, logs.display());
    }
    let mut fleet = None;
    let startup = async {
        ready::set_up_and_wait(&plan, &Api::new(&credentials)?, deadline).await?;
        if let Some((spec, program)) = spec.zip(program) {
            eprintln!("Starting {} simulated peers", spec.peers);
            let started = Fleet::start(&layout, &program, &options.mesh, &context, spec);
            let fleet = fleet.insert(started.map_err(|failure| failure.message)?);
            fleet.wait_ready(deadline).await?;
        }
        Ok(())
    };
    let outcome = tokio::select! {
        ready = startup => ready,
        () = children.wait_until_all_exit() => Err("every node has died".to_owned()),
        () = stop.received() => {
            children.stop().await;
            return Ok(());
        }
    };
    if let Err(why) = outcome {
        children.report_exits();
        let logs = children.log_tails();
        children.stop().await;
        return Err(Failure::new(
            Exit::Failed,
            format!("the mesh did not become ready: {why}\n{logs}"),
        ));
    }

    let summary = summary::Summary {
        plan: &plan,
        children: &children,
        context: &context,
        credentials: &credentials,
        fleet: spec,
    };
    summary.announce(&layout, options.detached)?;
    supervise(children, fleet, stop.received()).await;
    // Remove the file, because its process id could be reused. It exists only after --detach.
    drop(std::fs::remove_file(layout.file(detach::PID_FILE)));
    Ok(())
}

/// Reports exiting children until `stop` resolves, then stops the others.
async fn supervise(mut children: Children, mut fleet: Option<Fleet>, stop: impl Future<Output = ()>) {
    match &mut fleet {
        Some(fleet) => {
            children.watch_until(fleet.watch_until(stop)).await;
            fleet.stop().await;
        }
        None => children.watch_until(stop).await,
    }
    eprintln!("Stopping the nodes");
    children.stop().await;
}
