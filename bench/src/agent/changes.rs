//! Restarts, scaling and crashes, as clients see them.

use std::{
    collections::VecDeque,
    io,
    path::Path,
    sync::{PoisonError, RwLock},
    thread,
    time::{Duration, Instant},
};

use harness::wait_until;
use rand::seq::IndexedRandom as _;
use rustix::process::{Pid, Signal, kill_process};

use super::{
    Agent, PATIENCE, SHARDS, Service,
    http::{Connection, get},
    read_count,
};
use crate::{Error, Result, report::Report, table::median};

const AGENTS: usize = 3;
const CLIENTS: usize = 8;
const KEYS: usize = 4 * SHARDS;
/// The time between two kills. The crash brake blames an earlier crash on the shards that have just moved.
const REST: Duration = Duration::from_secs(6);

/// The agents of a service, oldest first, and a load balancer's list of their ports.
pub(crate) struct AgentGroup<'a> {
    service: &'a Service,
    agents: VecDeque<Agent>,
    ports: &'a RwLock<Vec<u16>>,
}

impl<'a> AgentGroup<'a> {
    fn start(service: &'a Service, ports: &'a RwLock<Vec<u16>>) -> Result<Self> {
        let agents = (0..AGENTS).map(|_| service.start_agent()).collect::<Result<_>>()?;
        let fleet = Self { service, agents, ports };
        fleet.publish();
        Ok(fleet)
    }

    /// Returns the process ids of the services.
    pub fn service_ids(&self) -> io::Result<Vec<String>> {
        self.agents.iter().map(|agent| get(agent.upstream, "/")).collect()
    }

    fn publish(&self) {
        *self.ports.write().unwrap_or_else(PoisonError::into_inner) =
            self.agents.iter().map(|agent| agent.port).collect();
    }

    /// Starts an agent, and waits until it has keys.
    fn add(&mut self) -> Result<()> {
        let agent = self.service.start_agent()?;
        wait_until(PATIENCE, "a new agent's shards", || {
            keys_of(&agent).is_ok_and(|keys| !keys.is_empty())
        })?;
        self.agents.push_back(agent);
        self.publish();
        Ok(())
    }

    fn take_oldest(&mut self) -> Result<Agent> {
        self.agents
            .pop_front()
            .ok_or_else(|| Error::Invalid("no agent is left".to_owned()))
    }

    /// Stops the oldest agent. The load balancer notices a second later.
    fn remove(&mut self) -> Result<()> {
        let mut agent = self.take_oldest()?;
        agent.process.signal(Signal::TERM)?;
        thread::sleep(Duration::from_secs(1));
        self.publish();
        Ok(agent.process.wait(PATIENCE).map(drop)?)
    }
}

/// Returns the keys that an agent's own service serves.
fn keys_of(agent: &Agent) -> io::Result<Vec<usize>> {
    let (own, mut connection, mut keys) = (get(agent.upstream, "/")?, Connection::open(agent.port)?, Vec::new());
    for key in 0..KEYS {
        keys.extend((connection.get(&format!("/id/{key}"))? == own).then_some(key));
    }
    Ok(keys)
}

/// Counts at random agents until the list is empty. Returns the counts, the errors and the longest wait.
fn count(ports: &RwLock<Vec<u16>>) -> (u64, Vec<io::Error>, Duration) {
    let (mut counted, mut errors, mut longest) = (0, Vec::new(), Duration::ZERO);
    while let Some(port) = ports
        .read()
        .ok()
        .and_then(|ports| ports.choose(&mut rand::rng()).copied())
    {
        let start = Instant::now();
        match get(port, &format!("/count/{}", rand::random_range(0..KEYS))) {
            Ok(_) => counted += 1,
            Err(error) => errors.push(error),
        }
        longest = longest.max(start.elapsed());
        // A client has fewer ports than it could use in a minute.
        thread::sleep(Duration::from_millis(10));
    }
    (counted, errors, longest)
}

/// Replaces agents one by one under load, then grows the service by two and shrinks it again.
pub(super) fn restart(service: &Service, restarts: u16, report: &mut Report) -> Result<()> {
    under_load(service, "restarts and scaling: ", report, |fleet, _| {
        let replace = [AgentGroup::remove, AgentGroup::add].repeat(restarts.into());
        let scale = [AgentGroup::add, AgentGroup::add, AgentGroup::remove, AgentGroup::remove];
        replace.iter().chain(&scale).try_for_each(|change| change(fleet))
    })
}

/// Starts a service's agents, and reports what its clients and its store see during `change`.
pub(crate) fn under_load(
    service: &Service,
    prefix: &str,
    report: &mut Report,
    change: impl FnOnce(&mut AgentGroup, &mut Report) -> Result<()>,
) -> Result<()> {
    let ports = RwLock::default();
    let mut fleet = AgentGroup::start(service, &ports)?;
    wait_until(PATIENCE, "owners", || {
        fleet
            .agents
            .iter()
            .all(|agent| keys_of(agent).is_ok_and(|keys| !keys.is_empty()))
    })?;
    let results = thread::scope(|scope| {
        let clients = [(); CLIENTS].map(|()| scope.spawn(|| count(&ports)));
        let changed = change(&mut fleet, report);
        ports.write().unwrap_or_else(PoisonError::into_inner).clear();
        changed.map(|()| Vec::from_iter(clients.into_iter().flat_map(|client| client.join())))
    })?;
    let counted: u64 = results.iter().map(|result| result.0).sum();
    let errors = Vec::from_iter(results.iter().flat_map(|result| &result.1));
    let stored: u64 = (0..KEYS)
        .map(|key| read_count(&service.folder.join(key.to_string())))
        .sum();
    report.note(&format!("{prefix}requests"), counted);
    report.check_zero(&format!("{prefix}failed requests"), errors.len());
    if let Some(error) = errors.first() {
        report.note("the first error", error.to_string().trim());
    }
    report.check(
        &format!("{prefix}updates lost or repeated"),
        stored.abs_diff(counted),
        "0",
        stored == counted,
    );
    report.check_duration(
        &format!("{prefix}longest wait"),
        results.iter().map(|result| result.2).max(),
        2,
    );
    Ok(())
}

/// Kills one service after another, and asks another agent for all its keys.
pub(super) fn kill(service: &Service, kills: u16, report: &mut Report) -> Result<()> {
    let ports = RwLock::default();
    let (mut fleet, mut times, mut failed) = (AgentGroup::start(service, &ports)?, Vec::new(), 0);
    for _ in 0..kills {
        thread::sleep(REST);
        let victim = fleet.take_oldest()?;
        let (keys, pid) = (keys_of(&victim)?, get(victim.upstream, "/")?);
        let process = pid.parse().ok().and_then(Pid::from_raw).filter(|_| !keys.is_empty());
        let process = process.ok_or_else(|| Error::Invalid("an agent has no keys".to_owned()))?;
        let start = Instant::now();
        kill_process(process, Signal::KILL).map_err(io::Error::from)?;
        // An earlier request may still reach the service.
        while Path::new("/proc").join(&pid).exists() && start.elapsed() < PATIENCE {
            thread::yield_now();
        }
        let ask = |key| {
            let mut connection = Connection::open(fleet.agents[0].port)?;
            connection.ask(&format!("/id/{key}"), 0).map(|()| connection)
        };
        let asked = keys.iter().map(ask).collect::<io::Result<Vec<_>>>()?;
        failed += asked
            .into_iter()
            .filter_map(|mut asked| asked.read_response().err())
            .count();
        times.push(start.elapsed().as_secs_f64() * 1e3);
        fleet.add()?;
    }
    let middle = median(times.iter().copied()).unwrap_or(f64::NAN);
    let measured = format!("{middle:.0} ms, {:.0} ms", times.into_iter().fold(0.0, f64::max));
    report.check(
        "`kill -9` of a service until all its keys are served: median, slowest",
        measured,
        "median < 500 ms",
        middle < 500.0,
    );
    report.check_zero("failed requests after the kill", failed);
    Ok(())
}
