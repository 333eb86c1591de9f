//! The simulated world: time, machines, the network, and the elementary faults.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use api_client::Client;
use futures::FutureExt;
use raft::{Handle, env::Clock};
use rand::{RngExt, SeedableRng, rngs::StdRng};
use tokio::task::JoinHandle;

use super::{
    Result, clock, ensure,
    findings::Findings,
    history::History,
    layout::{Host, Layout, Region},
    machine::{Machine, Tuning},
    network::Network,
    observer::Observer,
    process::{DriftingClock, Pause, Process},
    random::{entropy, rng},
};

/// Default timeout for a wait.
pub(crate) const PHASE_TIMEOUT: Duration = Duration::from_secs(60);
/// The largest error of a clock's rate that fencing has to tolerate.
const DRIFT_PPM: i32 = 10_000;

/// The clients of a scenario.
pub(crate) trait Workload: Sized {
    /// Looks at the nodes in every step. By default the observer records them, and a node that stops ends the run.
    fn observe(world: &mut World<Self>) -> Result {
        for machine in &world.machines {
            if let Some(failure) = machine.instruments.lock().failure.take() {
                return Err(format!("{} stopped by itself: {failure}", machine.host).into());
            }
        }
        world.observer.observe(&world.machines, &world.log)
    }

    /// Runs at the end of every step.
    fn step(_: &mut World<Self>) -> Result {
        Ok(())
    }
}

pub(crate) struct World<W> {
    pub layout: Layout,
    pub machines: Vec<Machine>,
    pub network: Network,
    /// Runs the operator, the writers and the peers, on a clock without drift.
    pub clients: Process,
    pub workload: W,
    pub observer: Observer,
    pub log: History,
    pub rng: StdRng,
    /// The number of times that each fault had its effect.
    pub fired: BTreeMap<String, usize>,
    /// The verdicts on the reports that scripts have read.
    pub(super) reports: Findings,
    pub tuning: Tuning,
}

impl<W: Workload> World<W> {
    /// Returns a world whose machines are all off.
    pub fn new(seed: u64, layout: Layout, tuning: Tuning, workload: impl FnOnce() -> W) -> Result<Self> {
        clock::set_stepped_time(Duration::ZERO);
        let mut rng = rng(seed, u64::from_be_bytes(*b"regions."));
        let machine = |host: Host| {
            // The worst case for a lease is a slow holder and fast voters. Even seeds give it to east, odd ones to west.
            let is_slow = host.region() == Some(Region::ALL[usize::from(seed % 2 == 1)]);
            let clock = DriftingClock {
                drift_ppm: if is_slow { -DRIFT_PPM } else { DRIFT_PPM },
                wall_ahead_ms: rng.random_range(-200..=200_i64).into(),
            };
            Machine::new(host, Arc::new(clock), StdRng::from_rng(&mut rng))
        };
        let machines = layout.servers().into_iter().map(machine).collect();
        let latency_max = Duration::from_millis(rng.random_range(10..=60));
        let clients = Process::new(rng.random(), Duration::ZERO)?;
        Ok(Self {
            layout,
            machines,
            network: Network::new(latency_max, StdRng::from_rng(&mut rng)),
            workload: clients.enter(workload),
            clients,
            observer: Observer::default(),
            log: History::default(),
            rng,
            fired: BTreeMap::new(),
            reports: Findings::of_reports(),
            tuning,
        })
    }

    pub fn step(&mut self) -> Result {
        clock::set_stepped_time(clock::now() + self.tuning.tick);
        self.network.step();
        for machine in &mut self.machines {
            if let Some(process) = &mut machine.process {
                let _span = tracing::error_span!("host", name = %machine.host).entered();
                process.step(machine.clock.monotonic());
            }
        }
        self.clients.step(clock::now());
        W::observe(self)?;
        W::step(self)
    }

    pub fn advance(&mut self, time: Duration) -> Result {
        (0..time.as_millis() / self.tuning.tick.as_millis()).try_for_each(|_| self.step())
    }

    /// Advances time by a random amount, up to this many seconds.
    pub fn advance_up_to(&mut self, seconds: u64) -> Result {
        let ms = self.rng.random_range(0..=seconds * 1_000);
        self.advance(Duration::from_millis(ms))
    }

    /// Advances time until the condition holds. Returns false after `limit`.
    pub fn wait_for(&mut self, limit: Duration, holds: impl Fn(&Self) -> bool) -> Result<bool> {
        let end = clock::now() + limit;
        while !holds(self) {
            if clock::now() >= end {
                return Ok(false);
            }
            self.step()?;
        }
        Ok(true)
    }

    /// Advances time until the condition holds. Fails after `limit`.
    pub fn run_until(&mut self, limit: Duration, label: &str, holds: impl Fn(&Self) -> bool) -> Result {
        ensure(
            self.wait_for(limit, holds)?,
            &format!("timed out after {limit:?} waiting for {label}"),
        )
    }

    /// Advances time until a client's task has ended.
    pub fn join<T>(&mut self, task: JoinHandle<T>) -> Result<T> {
        self.run_until(PHASE_TIMEOUT, "a call to end", |_| task.is_finished())?;
        Ok(task.now_or_never().ok_or("a finished task has no result")??)
    }

    /// Returns the builder of an SDK client that knows only one region's endpoints.
    pub fn client_builder(&mut self, from: Host, uri: String, region: Region) -> Result<api_client::Builder> {
        let endpoints = self.layout.nodes(region).into_iter().map(Host::endpoint);
        let builder = Client::builder(endpoints.collect::<Result<_>>()?, self.network.dialer(from, uri));
        Ok(builder.entropy(entropy(&mut self.rng)))
    }

    /// Returns a new SDK client whose calls outlast a failover.
    pub fn client(&mut self, from: Host, uri: String, region: Region) -> Result<Client> {
        let builder = self.client_builder(from, uri, region)?.timeout(Duration::from_secs(20));
        Ok(self.clients.enter(|| builder.build())?)
    }

    pub fn log_line(&self, text: String) {
        self.log.add_line(clock::now(), text);
    }

    /// Records a fault. One that never fires is reported as a gap.
    pub fn count_fault(&mut self, fault: &str, fired: bool) {
        *self.fired.entry(fault.to_owned()).or_default() += usize::from(fired);
    }

    pub fn machines_of(&self, region: Region) -> impl Iterator<Item = &Machine> {
        self.machines
            .iter()
            .filter(move |machine| machine.host.region() == Some(region))
    }

    /// Returns the node that leads a cluster in the highest Raft term.
    pub fn leader(&self, region: Region) -> Result<(Host, raft::Status)> {
        let statuses = self
            .machines_of(region)
            .filter_map(|machine| Some((machine.host, machine.inspect(Handle::status)?)));
        let leader = statuses
            .filter(|(_, status)| status.is_leader())
            .max_by_key(|(_, status)| status.term);
        leader.ok_or_else(|| format!("{region} has no leader").into())
    }

    /// Starts those of the hosts that are off.
    pub fn power_on(&mut self, hosts: &[Host]) -> Result {
        for machine in &mut self.machines {
            if hosts.contains(&machine.host) && machine.process.is_none() {
                self.log.add_line(clock::now(), format!("{} starts", machine.host));
                machine.boot(&self.network, self.layout, self.tuning)?;
            }
        }
        Ok(())
    }

    /// Cuts the power of the hosts. Returns true if one of them was running.
    pub fn power_off(&mut self, hosts: &[Host]) -> bool {
        let mut was_running = false;
        for machine in &mut self.machines {
            if hosts.contains(&machine.host) && machine.process.is_some() {
                let lost = machine.power_off(&self.network, |tail, rng| {
                    let lost = (0..tail.pages()).filter(|_| rng.random());
                    lost.for_each(|page| tail.lose_page(page));
                });
                self.log.add_line(
                    clock::now(),
                    format!("{} loses power and {lost} unsynced writes", machine.host),
                );
                was_running = true;
            }
        }
        was_running
    }

    pub fn lose_region(&mut self, region: Region) -> bool {
        self.power_off(&self.layout.nodes(region))
    }

    /// Replaces a region's machines with empty ones, which are off.
    pub fn destroy(&mut self, region: Region) {
        self.lose_region(region);
        for machine in self
            .machines
            .iter_mut()
            .filter(|machine| machine.host.region() == Some(region))
        {
            *machine = Machine::new(
                machine.host,
                Arc::clone(&machine.clock),
                StdRng::from_rng(&mut self.rng),
            );
        }
        self.observer.forget(region);
    }

    /// Pauses a region's nodes, or wakes them.
    pub fn set_pause(&mut self, region: Region, pause: Option<Pause>) {
        self.log_line(format!("pause of {region}: {pause:?}"));
        let machines = self
            .machines
            .iter_mut()
            .filter(|machine| machine.host.region() == Some(region));
        machines
            .flat_map(|machine| &mut machine.process)
            .for_each(|process| process.pause = pause);
    }

    /// Sets the time that a write takes on all log disks of a region. `Duration::MAX` makes them hang.
    pub fn set_write_time(&self, region: Region, time: Duration) {
        self.log_line(format!("a write in {region} takes {time:?}"));
        self.machines_of(region).for_each(|machine| machine.log.set_delay(time));
    }

    pub fn cut_one_way(&self, senders: &[Host], receivers: &[Host]) {
        let names = |hosts: &[Host]| hosts.iter().map(Host::to_string).collect::<Vec<_>>().join(" ");
        self.log_line(format!("cut from {} to {}", names(senders), names(receivers)));
        for from in senders {
            receivers.iter().for_each(|to| self.network.cut((*from, *to)));
        }
    }

    pub fn cut(&self, some: &[Host], others: &[Host]) {
        self.cut_one_way(some, others);
        self.cut_one_way(others, some);
    }

    /// Cuts the link between two clusters. Clients and the witness still reach both.
    pub fn cut_link(&self, one: Region, other: Region) {
        self.cut(&self.layout.nodes(one), &self.layout.nodes(other));
    }

    /// Cuts a region off, together with its clients.
    pub fn isolate(&self, region: Region) {
        let (inside, outside) = self.layout.split(region);
        self.cut(&inside, &outside);
    }

    /// Ends all cuts and starts all machines. Returns true if a cut had held traffic back.
    pub fn heal(&mut self) -> Result<bool> {
        let blocked = self.network.heal();
        self.log_line(format!("healing; {blocked} cut links had held traffic back"));
        self.power_on(&self.layout.servers())?;
        Ok(blocked > 0)
    }
}
