//! The peers' processes, and their supervisor.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs::File,
    os::unix::process::ExitStatusExt as _,
    path::PathBuf,
    process::{ChildStdin, Command, ExitStatus, Stdio},
    time::Duration,
};

use harness::{Mesh, Running, Signal};
use serde::Serialize;

use super::{
    ELASTIC,
    habits::{Habits, PER_KEY, PER_SHARD, Saves},
    per_key,
};
use crate::{
    Error, Result,
    workload::{MEMBER_HOSTS, Setup},
};

/// The service and the SDK of the peer on each of the first hosts. Each of the next three has one agent of every mode.
const SDK_PEERS: [(&str, Program); 6] = [
    ("orders", Program::Rust),
    ("orders", Program::Python),
    ("orders", Program::Rust),
    ("carts", Program::Python),
    ("carts", Program::Rust),
    ("carts", Program::Python),
];

/// The SDK of the elastic service's peer on each of the last hosts, and true if its listener has `resize`.
const ELASTIC_PEERS: [(Program, bool); 4] = [
    (Program::Rust, true),
    (Program::Python, true),
    (Program::Rust, false),
    (Program::Python, false),
];
const FIRST_ELASTIC_HOST: usize = SDK_PEERS.len() + TERMS.len();
const _: () = assert!(FIRST_ELASTIC_HOST + ELASTIC_PEERS.len() == MEMBER_HOSTS);

/// The lease and the `restart_wait` of each service's peers, in seconds. The first has the defaults.
const TERMS: [[u64; 2]; 3] = [[10, 0], [3, 0], [10, 2]];

/// Time limit for a peer to hand its shards over and exit. The SDKs give up earlier.
const STOP_TIMEOUT: Duration = Duration::from_secs(60);

/// A service, and the way in which it forgets a shard.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Mode {
    pub(super) service: &'static str,
    /// The agent's `--cache`, [`PER_SHARD`] or [`PER_KEY`].
    pub(super) cache: &'static str,
    /// The life of a value in the service's cache.
    pub(super) keeps: &'static str,
    /// Set in the habits workload.
    pub(super) habits: Option<Habits>,
}

pub(super) const fn mode(service: &'static str, cache: &'static str, keeps: &'static str) -> Mode {
    Mode {
        service,
        cache,
        keeps,
        habits: None,
    }
}

/// A service that caches although its agent is told otherwise. It must lose updates.
pub(super) const CONTROL: Mode = mode("control", "none", "always");

pub(super) const MODES: [Mode; 5] = [
    mode("none", "none", "never"),
    mode("token", "token", "per-token"),
    mode("hooks", "hooks", "always"),
    mode("restart", "restart", "always"),
    CONTROL,
];

#[derive(Debug, Clone)]
pub(super) enum Program {
    Rust,
    Python,
    /// `mesh agent` with the counter service.
    Agent {
        mode: Mode,
        /// The agent's address for clients and other agents.
        listen: String,
        /// The service's address.
        upstream: String,
    },
}

#[derive(Debug, Clone)]
pub(super) struct Peer {
    pub(super) service: &'static str,
    /// A name such as `orders-rust-0`, which ends with the host.
    pub(super) name: String,
    pub(super) host: usize,
    pub(super) program: Program,
    /// Set if an SDK's peer serves counters.
    pub(super) server: Option<Server>,
}

#[derive(Debug, Clone)]
pub(super) struct Server {
    /// The address for routers.
    listen: String,
    /// True if the listener has `resize`.
    pub(super) resizes: bool,
}

impl Peer {
    fn new(service: &'static str, host: usize, program: Program) -> Self {
        let kind = match program {
            Program::Rust => "rust",
            Program::Python => "python",
            Program::Agent { .. } => "agent",
        };
        Self {
            service,
            name: format!("{service}-{kind}-{host}"),
            host,
            program,
            server: None,
        }
    }

    pub(super) fn habits(&self) -> Option<Habits> {
        match self.program {
            Program::Agent { mode, .. } => mode.habits,
            Program::Rust | Program::Python => None,
        }
    }

    /// Returns true if its namespace has the hand-off `overlap`.
    pub(super) fn overlaps(&self) -> bool {
        self.habits().is_some_and(|habits| habits.overlaps)
    }

    fn saves_late(&self) -> bool {
        self.habits().is_some_and(|habits| habits.saves != Saves::AtOnce)
    }
}

pub(super) fn sdk_peers() -> Vec<Peer> {
    let peers = SDK_PEERS.into_iter().enumerate();
    peers
        .map(|(host, (service, sdk))| Peer::new(service, host, sdk))
        .collect()
}

/// Returns the agents. They share their hosts, so that each fault strikes every mode.
pub(super) fn agents(setup: &Setup, mesh: &Mesh, modes: &[Mode]) -> Result<Vec<Peer>> {
    let mut agents = Vec::new();
    for host in SDK_PEERS.len()..FIRST_ELASTIC_HOST {
        for &mode in modes {
            let [port, upstream] = harness::free_addresses()?;
            let listen = address_on(host, port, setup, mesh)?;
            let agent = Program::Agent { mode, listen, upstream };
            agents.push(Peer::new(mode.service, host, agent));
        }
    }
    Ok(agents)
}

pub(super) fn elastic_peers(setup: &Setup, mesh: &Mesh) -> Result<Vec<Peer>> {
    let peer = |(host, (sdk, resizes))| {
        let [port, _] = harness::free_addresses()?;
        let listen = address_on(host, port, setup, mesh)?;
        Ok(Peer {
            server: Some(Server { listen, resizes }),
            ..Peer::new(ELASTIC, host, sdk)
        })
    };
    (FIRST_ELASTIC_HOST..).zip(ELASTIC_PEERS).map(peer).collect()
}

/// Returns the address at which clients reach a host on the port of a loopback address.
fn address_on(host: usize, loopback: String, setup: &Setup, mesh: &Mesh) -> Result<String> {
    Ok(match setup.member_slot(host) {
        Some(slot) => format!("{}:{}", split(&mesh.network()?.api(slot)).0, split(&loopback).1),
        None => loopback,
    })
}

/// Returns the socket of a workload's store of counters.
///
/// It has a folder of its own. Keys' processes create their locks there, which they could not do beside the agents' tokens.
pub(super) fn socket(setup: &Setup, workload: &str) -> PathBuf {
    setup.scratch.join(format!("{workload}.d/sock"))
}

/// Returns the host and the port of an address.
fn split(address: &str) -> (&str, &str) {
    address.rsplit_once(':').unwrap_or_default()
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
    /// The store of the counters.
    pub(super) socket: PathBuf,
    /// Number of processes started so far.
    pub(super) starts: u32,
}

/// A peer's current process.
struct Process {
    running: Running,
    /// The number of this start. All services of an agent write under it, because they use its tokens in turn.
    number: u32,
    /// An SDK's peer hands over and exits once this is closed, so it never outlives the runner.
    input: Option<ChildStdin>,
}

impl Launcher {
    fn command(&self, peer: &Peer) -> Command {
        let terms = peer.habits().map_or(peer.host % TERMS.len(), |_| 0);
        let [lease, restart_wait] = TERMS[terms].map(|seconds| seconds.to_string());
        let scripts = harness::root().join("jepsen-style-tests/src/ownership");
        let mut command;
        match &peer.program {
            Program::Rust => {
                command = self.setup.member_command(peer.host, &self.rust);
                command.arg("peer");
            }
            Program::Python => {
                command = self.setup.member_command(peer.host, &self.python);
                command.arg(scripts.join("ownership_peer.py"));
                command.env("PYTHONPATH", harness::root().join("api/python/src"));
            }
            Program::Agent { mode, listen, upstream } => {
                let (service, habits) = (peer.service, mode.habits.unwrap_or_default());
                let (state, port) = match mode.cache {
                    PER_KEY => (per_key::flags(), "{port}"),
                    PER_SHARD => ("--per-shard".to_owned(), "{port}"),
                    cache => (format!("--upstream {upstream} --cache {cache}"), split(upstream).1),
                };
                command = self.setup.member_command(peer.host, self.setup.programs.path("mesh"));
                let flags = format!("agent --service {service} --listen {listen} --key header:Key {state}");
                command.args(flags.split(' ')).args(habits.flags());
                command.args((mode.cache == "hooks").then(|| format!("--hooks=http://{upstream}/hooks")));
                if mode.habits.is_none() {
                    command.args([format!("--lease={lease}s"), format!("--restart-wait={restart_wait}s")]);
                    command.args(["--health=http:/health", "--linger=500ms", "--start-timeout=20s"]);
                }
                // With these flags, Python finds only its standard library.
                command
                    .arg("--")
                    .args(habits.wrapper)
                    .arg(&self.python)
                    .args(["-I", "-S"]);
                command.arg(scripts.join("counter_service.py")).args([port, mode.keeps]);
                command.args([&self.socket, &self.store]).args([&peer.name, &lease]);
                command.arg(self.starts.to_string()).args(habits.arguments());
                command.args(mode.habits.is_none().then_some("failing-hooks"));
                return command;
            }
        }
        if let Some(Server { listen, resizes }) = &peer.server {
            command.args(["--listen", listen]).arg("--counters").arg(&self.socket);
            command.args(resizes.then_some("--resize"));
        }
        command.arg(peer.service).arg(&self.store).args([lease, restart_wait]);
        command.args(super::keys(peer.service));
        command
    }

    fn start(&mut self, peer: &Peer) -> Result<Process> {
        self.starts += 1;
        let (Peer { service, name, .. }, setup, mut command) = (peer, &self.setup, self.command(peer));
        let path = setup.out.join(format!("{name}.log"));
        let log = File::options().create(true).append(true).open(&path);
        let log = log.map_err(|error| Error::File { path, error })?;
        // The Rust SDK starts `mesh sentinel`.
        let mut search_path = self.rust.with_file_name("").into_os_string();
        search_path.push(":");
        search_path.push(std::env::var_os("PATH").unwrap_or_default());
        command
            .env("MESH_CONTEXT", setup.cluster.context())
            .env("MESH_TOKEN_FILE", &self.tokens[service])
            .env("MESH_PEER_NAME", name)
            // Each peer has its own sentinel, which shares its network.
            .env("MESH_RUN_DIR", setup.out.join(format!("run-{name}")))
            .env("PATH", search_path)
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(log);
        let mut running = Running::start(command)?;
        let input = Some(running.pipes()?.0);
        Ok(Process {
            running,
            number: self.starts,
            input,
        })
    }
}

/// Some agents, by the numbers of their starts.
#[derive(Debug, Default, Serialize)]
pub(super) struct Agents {
    pub(super) all: BTreeSet<u32>,
    /// Those whose services respond before they save.
    pub(super) saving_late: BTreeSet<u32>,
}

/// All peers. Dropping it kills them.
pub(super) struct Fleet {
    pub(super) launcher: Launcher,
    pub(super) peers: Vec<Peer>,
    /// The process of each peer.
    processes: Vec<Process>,
    /// Number of processes that exited by themselves, such as after a join that timed out.
    pub(super) exits: usize,
    /// The peer's name and the exit status of each process that has ended.
    pub(super) exit_statuses: Vec<(String, ExitStatus)>,
    /// The numbers of the agents that a nemesis has killed, if their services delay saves.
    pub(super) killed_unsaved: BTreeSet<u32>,
}

impl Fleet {
    pub(super) fn start(mut launcher: Launcher, peers: Vec<Peer>) -> Result<Self> {
        let processes = peers.iter().map(|peer| launcher.start(peer));
        Ok(Self {
            processes: processes.collect::<Result<_>>()?,
            launcher,
            peers,
            exits: 0,
            exit_statuses: Vec::new(),
            killed_unsaved: BTreeSet::new(),
        })
    }

    pub(super) fn hosts(&self) -> Vec<usize> {
        let hosts = self.peers.chunk_by(|one, next| one.host == next.host);
        hosts.map(|peers| peers[0].host).collect()
    }

    /// Returns the names of the peers on the hosts that `is_chosen` accepts.
    pub(super) fn names(&self, is_chosen: impl Fn(usize) -> bool) -> Vec<String> {
        let peers = self.peers.iter().filter(|peer| is_chosen(peer.host));
        peers.map(|peer| peer.name.clone()).collect()
    }

    pub(super) fn agents_on(&self, host: usize) -> Agents {
        let mut agents = Agents::default();
        for (peer, process) in self.peers.iter().zip(&self.processes) {
            if peer.host == host {
                agents.all.insert(process.number);
                agents.saving_late.extend(peer.saves_late().then_some(process.number));
            }
        }
        agents
    }

    /// Returns the peer whose current process has this number.
    pub(super) fn peer_of(&self, number: u32) -> Option<&Peer> {
        let index = self.processes.iter().position(|process| process.number == number)?;
        self.peers.get(index)
    }

    pub(super) fn processes(&mut self, host: usize) -> Vec<&mut Running> {
        let all = self.peers.iter().zip(&mut self.processes);
        all.filter(|(peer, _)| peer.host == host)
            .map(|(_, process)| &mut process.running)
            .collect()
    }

    /// Waits until a host's peers have exited, and starts new processes under their names.
    pub(super) fn restart(&mut self, host: usize) -> Result<()> {
        for (peer, process) in self.peers.iter().zip(&mut self.processes) {
            if peer.host == host {
                let status = process.running.wait(STOP_TIMEOUT)?;
                self.exit_statuses.push((peer.name.clone(), status));
                if status.signal() == Some(Signal::KILL.as_raw()) && peer.saves_late() {
                    self.killed_unsaved.insert(process.number);
                }
                *process = self.launcher.start(peer)?;
            }
        }
        Ok(())
    }

    /// Lets a host's peers hand their shards over and leave, and then starts them again.
    pub(super) fn redeploy(&mut self, host: usize) -> Result<()> {
        self.ask_to_stop(host)?;
        self.restart(host)
    }

    /// Stops all peers gracefully, at the same time.
    pub(super) fn stop(&mut self) -> Result<()> {
        self.hosts().into_iter().try_for_each(|host| self.ask_to_stop(host))?;
        for (peer, process) in self.peers.iter().zip(&mut self.processes) {
            let status = process.running.wait(STOP_TIMEOUT)?;
            self.exit_statuses.push((peer.name.clone(), status));
        }
        Ok(())
    }

    fn ask_to_stop(&mut self, host: usize) -> Result<()> {
        for (peer, process) in self.peers.iter().zip(&mut self.processes) {
            if peer.host == host && process.running.exit_status()?.is_none() {
                match peer.program {
                    Program::Rust | Program::Python => drop(process.input.take()),
                    Program::Agent { .. } => process.running.signal(Signal::TERM)?,
                }
            }
        }
        Ok(())
    }

    /// Restarts every peer that has exited, unless its host is `except`.
    pub(super) fn supervise(&mut self, except: Option<usize>) -> Result<()> {
        for (peer, process) in self.peers.iter().zip(&mut self.processes) {
            if Some(peer.host) != except
                && let Some(status) = process.running.exit_status()?
            {
                self.exit_statuses.push((peer.name.clone(), status));
                self.exits += 1;
                *process = self.launcher.start(peer)?;
            }
        }
        Ok(())
    }
}
