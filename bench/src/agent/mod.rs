//! The cost of `mesh agent` beside nginx, and the requests that a restart or a crash costs.

mod changes;
mod cost;
mod http;
pub mod service;

use std::{
    fs::{self, File},
    net::TcpListener,
    path::{Path, PathBuf},
    time::Duration,
};

use harness::{Mesh, Running, wait_until};

use crate::{Result, report::Report};

const PATIENCE: Duration = Duration::from_secs(60);
const LARGE_BYTES: u64 = 1 << 30;
const SHARDS: usize = 60;

/// The sizes of the measurements.
#[derive(Debug, Clone, Copy, clap::Args)]
pub struct Options {
    /// Measurements of each proxy's CPU time, of 3 s each.
    #[arg(long, default_value_t = 5, value_parser = clap::value_parser!(u16).range(1..=100))]
    rounds: u16,
    /// Restarts of an agent under load. 0 leaves them out.
    #[arg(long, default_value_t = 6, value_parser = clap::value_parser!(u16).range(0..=100))]
    restarts: u16,
    /// Kills of a service. 0 leaves them out.
    #[arg(long, default_value_t = 11, value_parser = clap::value_parser!(u16).range(0..=1_000))]
    kills: u16,
}

/// Measures on three nodes. The agents and failure detection have their default settings.
///
/// # Errors
/// nginx is missing, or a mesh or an agent does not start.
pub fn run(options: &Options, progress: impl Fn(&str)) -> Result<Report> {
    let (mesh, mut report) = (Mesh::start(harness::Options::default())?, Report::default());
    // Each new agent has to get its share before the next one stops.
    mesh.mesh("config set rebalance.ramp=0s --yes".split(' ')).ok()?;
    progress("measuring CPU and memory");
    cost::measure(&Service::create(&mesh, "cost")?, options.rounds, &mut report)?;
    cost::measure_held(&Service::create(&mesh, "held")?, &mut report)?;
    if options.restarts > 0 {
        progress("restarting agents");
        changes::restart(&Service::create(&mesh, "restarts")?, options.restarts, &mut report)?;
    }
    if options.kills > 0 {
        progress("killing services");
        changes::kill(&Service::create(&mesh, "kills")?, options.kills, &mut report)?;
    }
    Ok(report)
}

/// A service with one namespace.
struct Service<'a> {
    mesh: &'a Mesh,
    name: &'static str,
    /// Holds the counters, logs and exit proofs.
    folder: PathBuf,
}

/// The process of an agent or a proxy. Dropping it kills it and its service.
struct Agent {
    process: Running,
    port: u16,
    admin: u16,
    upstream: u16,
}

impl<'a> Service<'a> {
    fn create(mesh: &'a Mesh, name: &'static str) -> Result<Self> {
        let create = format!("namespaces create {name} --service {name} --shards {SHARDS} --yes");
        mesh.mesh(create.split(' ')).ok()?;
        let folder = mesh.scratch().join(name);
        fs::create_dir(&folder)?;
        Ok(Self { mesh, name, folder })
    }

    fn start_agent(&self) -> Result<Agent> {
        let upstream = free_port()?;
        let flags = format!(
            "agent --service {} --cache none --upstream 127.0.0.1:{upstream}",
            self.name
        );
        self.start(&flags, upstream)
    }

    /// Runs `mesh` with a subcommand and its flags, until it is ready. With the `upstream` 0, it has no service.
    fn start(&self, flags: &str, upstream: u16) -> Result<Agent> {
        let (port, admin, programs) = (free_port()?, free_port()?, self.mesh.programs());
        let mut command = programs.command("mesh");
        command
            .args(format!("{flags} --key path:2 --listen 127.0.0.1:{port} --admin 127.0.0.1:{admin}").split(' '))
            .env("MESH_CONTEXT", self.mesh.context("read"))
            .env("MESH_TOKEN", self.mesh.service_token(self.name)?)
            .env("MESH_RUN_DIR", self.folder.join("run"))
            .stderr(File::create(self.folder.join(format!("{port}.log")))?);
        if upstream != 0 {
            command.arg("--").arg(programs.path("meshkit-bench"));
            command.args(["agent-service", &upstream.to_string()]).arg(&self.folder);
        }
        let process = Running::start(command)?;
        wait_until(PATIENCE, "a ready agent", || http::get(admin, "/readyz").is_ok())?;
        Ok(Agent {
            process,
            port,
            admin,
            upstream,
        })
    }
}

fn free_port() -> Result<u16> {
    Ok(TcpListener::bind("127.0.0.1:0")?.local_addr()?.port())
}

fn read_count(file: &Path) -> u64 {
    fs::read_to_string(file).map_or(0, |text| text.parse().unwrap_or(0))
}
