//! Starts the workers on either system, injects faults, and measures the servers.

mod assigner;
mod etcd;
mod mesh;
mod metrics;
mod process;

use std::{
    collections::BTreeSet,
    process::Command,
    time::{Duration, Instant},
};

use futures::future::try_join_all;
use tokio::time::sleep;

use self::process::Worker;
pub(super) use self::{etcd::EtcdSide, mesh::MeshSide};
use super::terms::{PATIENCE, ROUTED_MEMBERS, SHARDS_PER_MEMBER, Tally, member_name, now_us, within};
use crate::{Error, Result, compare::failover::Members, usage::Usage};

/// The service that the routers follow.
const ROUTED: &str = "orders";
/// The most members or routers of one worker. A member has a socket for each voter.
const WORKER_CLIENTS_MAX: usize = 1_000;
/// The time before a crash. The crash brake holds shards back after an earlier crash.
const REST: Duration = Duration::from_secs(6);
const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// The servers of one system, and the steps in which the systems differ.
pub(super) trait Side {
    const NAME: &str;

    fn servers(&mut self) -> &mut impl Members;

    fn pids(&self) -> Vec<u32>;

    /// Adds the arguments and variables with which a worker reaches the servers.
    fn configure(&self, worker: &mut Command, service: &str, is_killable: bool) -> Result<()>;

    /// Prepares a service for its members to join.
    async fn open_service(&mut self, service: &str) -> Result<()>;

    /// Creates the shards of a service whose members have joined.
    async fn create_shards(&mut self, service: &str, members: usize) -> Result<()>;

    /// Returns the members that the servers have ever given up.
    fn deaths(&mut self) -> Result<BTreeSet<String>>;

    /// Returns the time at which the assigner learnt of a member's expired lease, if the system needs an assigner.
    fn last_expiry_us(&self, _member: &str) -> Option<u64> {
        None
    }

    /// Saves a server's metrics before it is killed.
    async fn before_kill(&mut self, _server: &api_client::Endpoint) -> Result<()> {
        Ok(())
    }
}

/// The use of the machine in one window.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Load {
    pub server_cores: f64,
    pub server_mib: f64,
    pub generator_cores: f64,
    pub heartbeats_per_second: f64,
}

impl Load {
    /// Returns the servers' CPU time per heartbeat. It includes the upkeep of watches and connections, but not `idle`.
    pub fn heartbeat_us(self, idle: Self) -> f64 {
        (self.server_cores - idle.server_cores) * 1e6 / self.heartbeats_per_second
    }
}

/// The times from a member's SIGKILL until routers knew the new owners. `None` means that some never did.
#[derive(Debug, Clone, Copy)]
pub(super) struct Recovery {
    pub first: Option<Duration>,
    pub p99: Option<Duration>,
    pub all: Option<Duration>,
    /// The part of each time that passed before the assigner learnt of the crash.
    pub detection: Option<Duration>,
    /// The CPU time of the servers and of the generator, until the last router knew. `None` if a server is down.
    pub cpu: Option<[Duration; 2]>,
}

/// The workers on one system. They end before the servers.
pub(super) struct Fleet<S> {
    /// The members of the routed service, one per process.
    routed: Vec<Worker>,
    /// The other services, one per process.
    services: Vec<Worker>,
    router_workers: Vec<Worker>,
    pub members: usize,
    pub routers: usize,
    lease_s: Option<u64>,
    /// The members that were killed or replaced on purpose.
    stopped: BTreeSet<String>,
    /// The expired leases of killed members.
    killed_expiries: u64,
    pub side: S,
}

impl<S: Side> Fleet<S> {
    pub fn new(side: S, lease_s: Option<u64>) -> Self {
        Self {
            routed: Vec::new(),
            services: Vec::new(),
            router_workers: Vec::new(),
            members: 0,
            routers: 0,
            lease_s,
            stopped: BTreeSet::new(),
            killed_expiries: 0,
            side,
        }
    }

    async fn start_worker(&self, service: &str, arguments: &str) -> Result<Worker> {
        let mut command = Command::new(std::env::current_exe()?);
        command.args(["fleet-worker", service]).args(arguments.split(' '));
        command.args(self.lease_s.map(|lease| format!("--lease={lease}")));
        self.side.configure(&mut command, service, service == ROUTED)?;
        // This program has the node's allocator settings, with which each burst of messages would clear huge pages anew.
        command.env("MALLOC_CONF", "dirty_decay_ms:-1");
        Worker::start(command).await
    }

    async fn start_routed(&self, number: usize) -> Result<Worker> {
        self.start_worker(ROUTED, &format!("--members 1 --first {number}"))
            .await
    }

    /// Adds services until there are so many members, and waits until they serve all shards.
    pub async fn grow(&mut self, members: usize) -> Result<()> {
        if self.routed.is_empty() {
            self.side.open_service(ROUTED).await?;
            self.routed = try_join_all((0..ROUTED_MEMBERS).map(|number| self.start_routed(number))).await?;
            self.place(ROUTED, ROUTED_MEMBERS).await?;
        }
        while self.members < members {
            let count = WORKER_CLIENTS_MAX.min(members - self.members);
            let service = service_name(self.services.len());
            self.side.open_service(&service).await?;
            let worker = self.start_worker(&service, &format!("--members {count}")).await?;
            self.services.push(worker);
            self.place(&service, count).await?;
        }
        Ok(())
    }

    async fn place(&mut self, service: &str, members: usize) -> Result<()> {
        self.side.create_shards(service, members).await?;
        self.members += members;
        within(5 * PATIENCE, &format!("{service} to serve its shards"), async {
            while self.tally().await?.shards < (self.members * SHARDS_PER_MEMBER) as u64 {
                sleep(POLL_INTERVAL).await;
            }
            Ok(())
        })
        .await
    }

    /// Replaces all routers with so many new ones.
    pub async fn set_routers(&mut self, routers: usize) -> Result<()> {
        self.router_workers.clear();
        for first in (0..routers).step_by(WORKER_CLIENTS_MAX) {
            let count = WORKER_CLIENTS_MAX.min(routers - first);
            let worker = self.start_worker(ROUTED, &format!("--routers {count}")).await?;
            self.router_workers.push(worker);
        }
        self.routers = routers;
        Ok(())
    }

    /// Returns the counters of all members since their start. It cannot be called during a deploy.
    pub async fn tally(&mut self) -> Result<Tally> {
        let workers = self.routed.iter_mut().chain(&mut self.services);
        let mut tally: Tally = try_join_all(workers.map(Worker::tally)).await?.into_iter().sum();
        tally.expired_leases += self.killed_expiries;
        Ok(tally)
    }

    /// Returns the number of members that the servers gave up although they were not stopped.
    pub fn deaths(&mut self) -> Result<usize> {
        Ok(self.side.deaths()?.difference(&self.stopped).count())
    }

    /// Returns the usage of the servers, and of the generator without the routed members, which get killed.
    fn usage(&self) -> Result<[Usage; 2]> {
        let workers = self.services.iter().chain(&self.router_workers);
        let generator: Vec<u32> = workers.map(Worker::pid).chain([std::process::id()]).collect();
        Ok([Usage::of(&self.side.pids())?, Usage::of(&generator)?])
    }

    /// Measures the processes for some time. Counts no heartbeats.
    pub async fn measure_cpu(&self, window: Duration) -> Result<Load> {
        let (start, before) = (Instant::now(), self.usage()?);
        sleep(window).await;
        let after = self.usage()?;
        let cores = |at: usize| (after[at].cpu - before[at].cpu).div_duration_f64(start.elapsed());
        Ok(Load {
            server_cores: cores(0),
            server_mib: after[0].rss_bytes as f64 / f64::from(1 << 20),
            generator_cores: cores(1),
            heartbeats_per_second: 0.0,
        })
    }

    /// Measures an undisturbed fleet, after half a window in which the last placement ends.
    pub async fn measure_steady(&mut self, window: Duration) -> Result<Load> {
        sleep(window / 2).await;
        let (before, start) = (self.tally().await?.heartbeats, Instant::now());
        let load = self.measure_cpu(window).await?;
        let heartbeats = self.tally().await?.heartbeats - before;
        Ok(Load {
            heartbeats_per_second: heartbeats as f64 / start.elapsed().as_secs_f64(),
            ..load
        })
    }

    /// Kills a routed member, and restarts it once the routers know.
    pub async fn crash(&mut self) -> Result<Recovery> {
        let (recovery, victim) = self.kill_member(|_| Ok(())).await?;
        self.routed[victim] = self.start_routed(victim).await?;
        Ok(recovery)
    }

    /// Kills the routed member with the most shards, right after `prelude`. Returns the routers' times, and its number.
    pub async fn kill_member(&mut self, prelude: impl FnOnce(&mut S) -> Result<()>) -> Result<(Recovery, usize)> {
        sleep(REST).await;
        let tallies = try_join_all(self.routed.iter_mut().map(Worker::tally)).await?;
        let victim = (0..tallies.len()).max_by_key(|at| tallies[*at].shards).unwrap_or(0);
        let name = member_name(ROUTED, victim);
        for worker in &mut self.router_workers {
            worker.send(&format!("expect {name}"))?;
            worker.receive().await?;
        }
        self.killed_expiries += tallies[victim].expired_leases;
        self.stopped.insert(name.clone());
        let killed_us = now_us();
        prelude(&mut self.side)?;
        self.routed[victim].kill()?;
        let before = self.usage().ok();
        let mut times = try_join_all(self.router_workers.iter_mut().map(Worker::receive))
            .await?
            .concat();
        let usage = before.zip(self.usage().ok());
        times.sort_unstable();
        let since_kill = |time_us: u64| Duration::from_micros(time_us.saturating_sub(killed_us));
        let reached = |routers: usize| times.get(routers.saturating_sub(1)).copied().map(since_kill);
        let recovery = Recovery {
            first: reached(1),
            p99: reached((self.routers * 99).div_ceil(100)),
            all: reached(self.routers),
            detection: self.side.last_expiry_us(&name).map(since_kill),
            cpu: usage.map(|(before, after)| [0, 1].map(|at| after[at].cpu.saturating_sub(before[at].cpu))),
        };
        Ok((recovery, victim))
    }

    /// Kills the leader, and restarts it after a pause.
    pub async fn kill_leader(&mut self, pause: Duration) -> Result<()> {
        let (_, leader) = self.side.servers().find_leader().await?;
        self.side.before_kill(&leader).await?;
        self.side.servers().kill_member(&leader)?;
        sleep(pause).await;
        self.side.servers().restart_member(&leader)
    }

    /// Begins a rolling deploy of the first large service.
    pub fn begin_deploy(&mut self, time: Duration) -> Result<()> {
        self.deployed()?.send(&format!("deploy {}", time.as_secs()))
    }

    /// Waits for the end of the deploy, and returns the number of replaced members.
    pub async fn end_deploy(&mut self) -> Result<usize> {
        let replaced = self.deployed()?.receive().await?.iter().sum::<u64>() as usize;
        let names = (0..replaced).map(|number| member_name(&service_name(0), number));
        self.stopped.extend(names);
        Ok(replaced)
    }

    fn deployed(&mut self) -> Result<&mut Worker> {
        let first = self.services.first_mut();
        first.ok_or_else(|| Error::Invalid("cannot deploy: there are too few members".to_owned()))
    }
}

fn service_name(number: usize) -> String {
    format!("service{number}")
}
