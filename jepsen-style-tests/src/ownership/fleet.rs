//! The peers' processes, and their supervisor.

use std::{
    collections::BTreeMap,
    fs::File,
    path::PathBuf,
    process::{ChildStdin, Command, Stdio},
    time::Duration,
};

use harness::Running;

use crate::{
    Error, Result,
    workload::{MEMBERS_MAX, Setup},
};

/// The service and the SDK of each peer.
pub(super) const PEERS: [(&str, Sdk); 6] = [
    ("orders", Sdk::Rust),
    ("orders", Sdk::Python),
    ("orders", Sdk::Rust),
    ("carts", Sdk::Python),
    ("carts", Sdk::Rust),
    ("carts", Sdk::Python),
];
const _: () = assert!(PEERS.len() <= MEMBERS_MAX);

/// The lease and the `restart_wait` of each service's peers, in seconds. The first has the defaults.
const TERMS: [[u64; 2]; 3] = [[10, 0], [3, 0], [10, 2]];

/// Time limit for a peer to hand its shards over and exit. The SDKs give up earlier.
const STOP_TIMEOUT: Duration = Duration::from_secs(60);

#[derive(Debug, Clone, Copy)]
pub(super) enum Sdk {
    Rust,
    Python,
}

/// Returns a name such as `orders-rust-0`.
pub(super) fn peer_name(peer: usize) -> String {
    let (service, sdk) = PEERS[peer];
    format!("{service}-{sdk:?}-{peer}").to_lowercase()
}

/// Returns the Python interpreter that has the SDK's dependencies, or the reason why there is none.
pub(super) fn python() -> std::result::Result<PathBuf, String> {
    let script = harness::root().join("scripts/python.sh");
    let mut command = Command::new(&script);
    let output = command
        .args(["-c", "import sys, meshkit; print(sys.executable)"])
        .output();
    let output = output.map_err(|error| format!("cannot run {}: {error}", script.display()))?;
    if !output.status.success() {
        let errors = String::from_utf8_lossy(&output.stderr);
        let cause = errors.lines().last().unwrap_or_default();
        return Err(format!(
            "cannot load the Python SDK: {cause}; run `scripts/clients.sh sdk`"
        ));
    }
    Ok(String::from_utf8_lossy(&output.stdout).trim().into())
}

/// The arguments and the environment that all processes start with.
pub(super) struct Launcher {
    pub(super) setup: Setup,
    /// The token file of each service.
    pub(super) tokens: BTreeMap<&'static str, PathBuf>,
    /// The programs of the peers.
    pub(super) rust: PathBuf,
    pub(super) python: PathBuf,
    pub(super) store: PathBuf,
}

/// A peer's current process.
struct Process {
    running: Running,
    /// The peer hands over and exits once this is closed, so it never outlives the runner.
    input: Option<ChildStdin>,
}

impl Launcher {
    fn start(&self, peer: usize) -> Result<Process> {
        let ((service, sdk), name, setup) = (PEERS[peer], peer_name(peer), &self.setup);
        let mut command;
        match sdk {
            Sdk::Rust => {
                command = setup.member_command(peer, &self.rust);
                command.arg("peer");
            }
            Sdk::Python => {
                command = setup.member_command(peer, &self.python);
                command.arg(harness::root().join("jepsen-style-tests/src/ownership/ownership_peer.py"));
                command.env("PYTHONPATH", harness::root().join("api/python/src"));
            }
        }
        let path = setup.out.join(format!("{name}.log"));
        let log = File::options().create(true).append(true).open(&path);
        let log = log.map_err(|error| Error::File { path, error })?;
        // The Rust SDK starts `mesh sentinel`.
        let mut search_path = self.rust.with_file_name("").into_os_string();
        search_path.push(":");
        search_path.push(std::env::var_os("PATH").unwrap_or_default());
        command
            .arg(service)
            .arg(&self.store)
            .args(TERMS[peer % TERMS.len()].map(|seconds| seconds.to_string()))
            .args(super::keys(service))
            .env("MESH_CONTEXT", setup.cluster.context())
            .env("MESH_TOKEN_FILE", &self.tokens[service])
            .env("MESH_PEER_NAME", &name)
            // Each peer has its own sentinel, which shares its network.
            .env("MESH_RUN_DIR", setup.out.join(format!("run-{name}")))
            .env("PATH", search_path)
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(log);
        let mut running = Running::start(command)?;
        let input = Some(running.pipes()?.0);
        Ok(Process { running, input })
    }
}

/// All peers. Dropping it kills them.
pub(super) struct Fleet {
    pub(super) launcher: Launcher,
    processes: Vec<Process>,
    /// Number of processes that exited by themselves, such as after a join that timed out.
    pub(super) exits: usize,
}

impl Fleet {
    pub(super) fn start(launcher: Launcher) -> Result<Self> {
        let processes = (0..PEERS.len()).map(|peer| launcher.start(peer));
        Ok(Self {
            processes: processes.collect::<Result<_>>()?,
            launcher,
            exits: 0,
        })
    }

    pub(super) fn process(&mut self, peer: usize) -> &mut Running {
        &mut self.processes[peer].running
    }

    /// Starts a new process under the peer's name.
    pub(super) fn restart(&mut self, peer: usize) -> Result<()> {
        self.processes[peer] = self.launcher.start(peer)?;
        Ok(())
    }

    /// Lets a peer hand its shards over and leave, and then starts it again.
    pub(super) fn redeploy(&mut self, peer: usize) -> Result<()> {
        drop(self.processes[peer].input.take());
        self.process(peer).wait(STOP_TIMEOUT)?;
        self.restart(peer)
    }

    /// Restarts every peer that has exited, unless it is `except`.
    pub(super) fn supervise(&mut self, except: Option<usize>) -> Result<()> {
        for peer in (0..PEERS.len()).filter(|peer| Some(*peer) != except) {
            if self.process(peer).exit_status()?.is_some() {
                self.exits += 1;
                self.restart(peer)?;
            }
        }
        Ok(())
    }
}
