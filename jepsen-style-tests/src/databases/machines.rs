//! The machines that run the agents. A machine has a disk of its own, and all processes in its host's network namespace.
//!
//! A *host* is a place in the network. A machine that replaces another gets its host and a new name.

use std::{
    fs::{self, File},
    path::{Path, PathBuf},
    process::{Command, Stdio},
    thread::sleep,
    time::Duration,
};

use api_client::shards::key_hash;
use harness::{Mesh, Network, Programs, Running, S3Server, SOON, Signal, s3_front::S3Front, wait_until};
use rand::{RngExt as _, rngs::StdRng, seq::SliceRandom as _};
use rustix::process::{Pid, kill_process};

use super::services::{CONTROL, DRAFTS, HISTORY, IDLE, Key, SERVICES, Service};
use crate::{Error, Result, record::Violation, testbed::first_panic};

pub(super) const HOSTS: usize = 3;

/// Time limit for an agent to hand its shards over and exit.
const STOP_TIMEOUT: Duration = Duration::from_secs(60);

/// The longest pause between two processes of a machine that thaws, in milliseconds.
const THAW_PAUSE_MS_MAX: u64 = 40;

/// Starts machines.
pub(super) struct Launcher<'a> {
    pub mesh: &'a Mesh,
    /// The agents reach the store only through this front.
    pub front: &'a S3Front,
    pub python: &'a Path,
    /// The folder for the agents' logs.
    pub out: &'a Path,
    /// The network slot of host 0.
    pub first_slot: u64,
    pub machines_started: u32,
    /// The logs of all agents so far.
    pub logs: Vec<PathBuf>,
}

impl Launcher<'_> {
    pub fn ip_of(&self, host: usize) -> Result<String> {
        let address = self.mesh.network()?.api(self.first_slot + host as u64);
        Ok(address.split(':').next().unwrap_or_default().to_owned())
    }

    /// Starts a machine with an empty disk, and one agent of each service. It does not wait for them.
    pub fn start(&mut self, host: usize) -> Result<Machine> {
        let disk = self.mesh.scratch().join(format!("disk-{}", self.machines_started + 1));
        fs::create_dir(&disk).map_err(Error::file(&disk))?;
        self.start_with_disk(host, disk)
    }

    pub fn start_with_disk(&mut self, host: usize, disk: PathBuf) -> Result<Machine> {
        self.machines_started += 1;
        let name = format!("machine-{}", self.machines_started);
        let slot = self.first_slot + host as u64;
        let mut machine = Machine {
            name,
            slot,
            disk,
            namespace: namespace_of(slot)?,
            agents: Vec::new(),
        };

        let ip = self.ip_of(host)?;
        for service in SERVICES {
            let command = self.agent_command(&machine, &ip, service)?;
            machine
                .agents
                .push((machine.peer_of(service), Running::start(command)?));
        }
        Ok(machine)
    }

    /// An agent survives the panic of a task, so only its log shows that.
    pub fn find_panics(&self) -> Result<Vec<Violation>> {
        let mut panics = Vec::new();
        for log in &self.logs {
            let bytes = fs::read(log).map_err(Error::file(log))?;
            panics.extend(first_panic(&log.to_string_lossy(), &String::from_utf8_lossy(&bytes)));
        }
        Ok(panics)
    }

    fn agent_command(&mut self, machine: &Machine, ip: &str, service: Service) -> Result<Command> {
        let token = machine.disk.join(format!("{}.jwt", service.name));
        fs::write(&token, self.mesh.service_token(service.name)?).map_err(Error::file(&token))?;
        let peer = machine.peer_of(service);
        let log = self.out.join(format!("{peer}.log"));
        self.logs.push(log.clone());
        let log = File::create(&log).map_err(Error::file(&log))?;

        let programs = self.mesh.programs();
        let mut command = Network::command(machine.slot, &programs.path("mesh"));
        set_environment(&mut command, programs);
        command.env("MESH_CONTEXT", self.mesh.context("admin"));
        command.env("MESH_TOKEN_FILE", token).env("MESH_PEER_NAME", peer);
        command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(log);

        command.args(["agent", "--service", service.name, "--per-key", "--key", "path:1"]);
        command.arg(format!("--listen={ip}:{}", service.port));
        command.arg("--state-dir").arg(machine.disk.join("state"));
        if service == DRAFTS {
            command.arg(format!("--idle={}s", IDLE.as_secs()));
        }
        let folder = if service == CONTROL {
            // A key's process can create nothing beside the agent's token and state.
            let parent = machine.disk.join("control");
            fs::create_dir_all(&parent).map_err(Error::file(&parent))?;
            parent.join("{key}")
        } else {
            command.args(["--store", &self.front.url(service.name)]);
            command.arg(format!("--history={}s", HISTORY.as_secs()));
            PathBuf::from("{dir}")
        };

        // With these flags, Python finds only its standard library.
        command.arg("--").arg(self.python).args(["-I", "-S"]);
        command.arg(harness::root().join("jepsen-style-tests/src/databases/notes_service.py"));
        command
            .arg("{port}")
            .arg(folder)
            .args([&machine.name, service.connections]);
        Ok(command)
    }
}

/// Gives a command the test store's credentials, and none of the user's own credentials or proxies.
pub(super) fn set_environment(command: &mut Command, programs: &Programs) {
    command.env_clear().envs(S3Server::CREDENTIALS);
    command.env("PATH", programs.search_path()).env("NO_COLOR", "1");
}

pub(super) struct Machine {
    pub name: String,
    pub slot: u64,
    pub disk: PathBuf,
    namespace: PathBuf,
    /// The agents that should be running, with their peers' names.
    agents: Vec<(String, Running)>,
}

impl Machine {
    pub fn peer_of(&self, service: Service) -> String {
        format!("{}-{}", service.name, self.name)
    }

    /// Fails unless the key's folder is on this machine's disk. Otherwise the loss of the disk would test nothing.
    pub fn require_folder(&self, key: Key) -> Result<()> {
        let hash = key_hash(key.name.as_bytes());
        let folders = self.disk.join("state/folders").join(key.service.name);
        let folder = folders.join(format!("{hash:016x}.0/dir"));
        if !folder.is_dir() {
            return Err(Error::NoEffect(format!("{} is missing", folder.display())));
        }
        Ok(())
    }

    /// Stops every process of the machine: agents, keepers and services. Returns their number.
    pub fn freeze(&self) -> Result<usize> {
        // A process may start another one before its signal arrives.
        wait_until(SOON, &format!("all processes of {} to stop", self.name), || {
            let running = Vec::from_iter(self.processes().into_iter().filter(|process| can_run(*process)));
            send(&running, Signal::STOP);
            running.is_empty()
        })?;
        Ok(self.processes().len())
    }

    /// Continues the processes in a random order, so some act before their keeper notices that the lease has ended.
    pub fn thaw(&self, rng: &mut StdRng) {
        let mut processes = self.processes();
        processes.shuffle(rng);
        for process in processes {
            send(&[process], Signal::CONT);
            sleep(Duration::from_millis(rng.random_range(0..THAW_PAUSE_MS_MAX)));
        }
    }

    /// Kills every process. They are frozen first, so that none reacts to the end of another.
    pub fn power_off(&mut self) -> Result<()> {
        self.freeze()?;
        wait_until(SOON, &format!("all processes of {} to end", self.name), || {
            let processes = self.processes();
            send(&processes, Signal::KILL);
            processes.is_empty()
        })?;
        self.agents.clear();
        Ok(())
    }

    /// Kills every process, and deletes the disk.
    pub fn destroy(&mut self) -> Result<()> {
        self.power_off()?;
        if self.disk.exists() {
            fs::remove_dir_all(&self.disk).map_err(Error::file(&self.disk))?;
        }
        Ok(())
    }

    /// Sends the agents `SIGTERM`, and waits for them. Returns a violation for each that fails.
    pub fn stop(&mut self) -> Result<Vec<Violation>> {
        for (_, agent) in &mut self.agents {
            agent.signal(Signal::TERM)?;
        }

        let mut violations = Vec::new();
        for (peer, mut agent) in self.agents.drain(..) {
            let status = agent.wait(STOP_TIMEOUT)?;
            if !status.success() {
                let problem = format!("{peer} ended with {status} after SIGTERM; see its log");
                violations.push(Violation::new("clean exit", problem));
            }
        }
        Ok(violations)
    }

    /// Fails if an agent has exited by itself. No fault of this run is a reason for that.
    pub fn check_agents(&mut self) -> Result<()> {
        for (peer, agent) in &mut self.agents {
            if let Some(status) = agent.exit_status()? {
                return Err(harness::Error::new(format!("{peer} has ended with {status}; see its log")).into());
            }
        }
        Ok(())
    }

    /// The run has a PID namespace of its own, so it has started all these processes, directly or not.
    fn processes(&self) -> Vec<Pid> {
        let entries = fs::read_dir("/proc").into_iter().flatten().flatten();
        let own =
            entries.filter(|entry| fs::read_link(entry.path().join("ns/net")).is_ok_and(|link| link == self.namespace));
        Vec::from_iter(own.filter_map(|entry| Pid::from_raw(entry.file_name().to_str()?.parse().ok()?)))
    }
}

/// Returns the target of `/proc/PID/ns/net` for the processes of a slot.
fn namespace_of(slot: u64) -> Result<PathBuf> {
    let link = Path::new("/proc/self/ns/net");
    let output = Network::command(slot, Path::new("readlink")).arg(link).output();
    let output = output.map_err(Error::file(link))?;
    Ok(String::from_utf8_lossy(&output.stdout).trim().into())
}

fn send(processes: &[Pid], signal: Signal) {
    for process in processes {
        // It may have exited since it was listed.
        kill_process(*process, signal).ok();
    }
}

/// A parent that waits for a stopped child's `exec` never stops itself. Its state is `D`, and its signal stays pending.
fn can_run(process: Pid) -> bool {
    let status = fs::read_to_string(format!("/proc/{}/status", process.as_raw_nonzero())).unwrap_or_default();
    let state = field(&status, "State:");
    let pending = u64::from_str_radix(field(&status, "ShdPnd:"), 16).unwrap_or_default();
    let is_stop_pending = pending & (1 << (Signal::STOP.as_raw() - 1)) != 0;
    state.starts_with(['R', 'S']) || (state.starts_with('D') && !is_stop_pending)
}

fn field<'a>(status: &'a str, name: &str) -> &'a str {
    status
        .lines()
        .find_map(|line| line.strip_prefix(name))
        .unwrap_or_default()
        .trim()
}
