//! The agents of one service. Each agent with its child processes stands for one machine.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs, io,
};

use api_client::shards::shard_of;
use harness::Mesh;
use rustix::process::{Pid, Signal, kill_process};

use super::cases::{Loss, Subject};
use crate::{
    Error, Result,
    agent::{Agent, Service, http::get},
};

/// Each machine of the largest service gets one.
const SHARDS: u32 = 4;

/// Dropping it kills all its processes.
pub(super) struct Machines {
    /// The first ones fail, and the last one takes the clients' requests.
    agents: Vec<Agent>,
    loss: Loss,
    /// The process id of each agent's server.
    servers: Vec<String>,
    frozen: Vec<Pid>,
}

impl Machines {
    /// Creates the service's namespace, and starts its agents.
    pub fn start(mesh: &Mesh, name: &str, subject: &Subject) -> Result<Self> {
        let Subject { lease_s, ownership, .. } = subject;
        let flags = format!("--shards {SHARDS} --ownership {ownership} --lease {lease_s}s");
        let service = Service::create_with(mesh, name, &flags)?;
        let agents = (0..subject.machines).map(|_| service.start_agent());
        let agents = agents.collect::<Result<Vec<_>>>()?;
        let servers = agents.iter().map(|agent| get(agent.upstream, "/"));
        Ok(Self {
            servers: servers.collect::<io::Result<_>>()?,
            agents,
            loss: subject.loss,
            frozen: Vec::new(),
        })
    }

    /// Returns one key of each shard.
    pub fn keys() -> Vec<String> {
        let keys = (0..SHARDS * 20).map(|number| format!("key-{number}"));
        let by_shard = BTreeMap::from_iter(keys.map(|key| (shard_of(key.as_bytes(), SHARDS), key)));
        by_shard.into_values().collect()
    }

    /// Returns the port of an agent that does not fail.
    pub fn port(&self) -> u16 {
        self.agents.last().map_or(0, |agent| agent.port)
    }

    /// Returns true if all keys are served, and each machine serves one at least.
    pub fn all_serve(&self) -> bool {
        let owners = Self::keys()
            .into_iter()
            .map(|key| get(self.port(), &format!("/id/{key}")));
        let owners: io::Result<BTreeSet<_>> = owners.collect();
        owners.is_ok_and(|owners| owners.len() == self.agents.len())
    }

    /// Injects the service's fault.
    pub fn fail(&mut self) -> Result<()> {
        match self.loss {
            Loss::Nothing => {}
            Loss::Process => kill_process(parse_pid(&self.servers[0])?, Signal::KILL).map_err(io::Error::from)?,
            Loss::Machines(count) => {
                for agent in &self.agents[..count] {
                    freeze_tree(&agent.process.pid().to_string(), &mut self.frozen)?;
                }
                let is_frozen = |server: &String| parse_pid(server).is_ok_and(|pid| self.frozen.contains(&pid));
                if !self.servers[..count].iter().all(is_frozen) {
                    return Err(Error::Invalid(
                        "cannot freeze a machine: its server was not found".to_owned(),
                    ));
                }
            }
        }
        Ok(())
    }
}

impl Drop for Machines {
    fn drop(&mut self) {
        // A frozen process would not notice its agent's end. Nor can it have exited, so its id is still its own.
        for pid in &self.frozen {
            kill_process(*pid, Signal::KILL).ok();
        }
    }
}

/// Stops a process and all its descendants, and adds them to `frozen`.
fn freeze_tree(process: &str, frozen: &mut Vec<Pid>) -> Result<()> {
    let pid = parse_pid(process)?;
    kill_process(pid, Signal::STOP).map_err(io::Error::from)?;
    frozen.push(pid);

    for thread in fs::read_dir(format!("/proc/{process}/task"))? {
        // A thread may end before it takes the signal.
        let children = fs::read_to_string(thread?.path().join("children")).unwrap_or_default();
        for child in children.split_whitespace() {
            freeze_tree(child, frozen)?;
        }
    }
    Ok(())
}

fn parse_pid(text: &str) -> Result<Pid> {
    let pid = text.parse().ok().and_then(Pid::from_raw);
    pid.ok_or_else(|| Error::Invalid(format!("`{text}` is no process id")))
}
