//! Simulation of one cluster of three or five nodes, and a spare node that replaces one.
//!
//! Clients write and read (`workload`): half through the SDK, and half directly at consensus, which reveals more.
//! Faults and an operator's changes follow a `schedule`. After a quiet period, the `invariants` judge the `evidence`.

mod changes;
mod coverage;
mod evidence;
mod faults;
pub(super) mod invariants;
mod link_faults;
mod majority;
mod orders;
mod port;
mod rebuild;
mod restored;
mod schedule;
mod sdk;
mod session;
mod single;
#[cfg(test)]
mod speed_tests;
#[cfg(test)]
mod tests;
pub(super) mod topology;
mod workload;
mod world;

use std::{sync::atomic::Ordering, time::Duration};

use raft::engine::memory::Fault as DiskFault;
use statemachine::InvalidId;
use tokio::{sync::mpsc, task::JoinHandle};

use self::{
    coverage::InjectedFault,
    evidence::{Evidence, Node},
    invariants::WriteGap,
    majority::Interval,
    restored::check_restore,
    schedule::{Fault, Kind, Schedule, Target},
    session::Session,
    topology::{DIRECT_HOST, Topology},
    workload::{Access, Client, PROBER},
};
use crate::world::{Result, clock, layout::CLIENTS, outcome::Outcome, random::rng, simulation};

pub(super) type World = simulation::World<world::Cluster>;

/// The simulated time of one step. Inside a step, a host's timers still fire at their own millisecond.
const TICK: Duration = Duration::from_millis(2);
/// More probes than one run has.
const PROBES_QUEUED_MAX: usize = 8;
/// Timeout for each phase of a run, in simulated time.
pub(super) const PHASE_TIMEOUT: Duration = Duration::from_secs(30);
/// Time for which the nodes must stay in agreement to count as converged.
const STABLE_PERIOD: Duration = Duration::from_millis(500);

/// Runs a seed.
///
/// # Errors
/// The simulation itself failed. Invariant violations are in the result instead.
pub fn run(seed: u64) -> Result<Outcome> {
    let mut world = World::start(seed, Topology::of(seed), 1, TICK)?;
    let clients = world.start_clients(seed)?;
    let mut faults = Vec::new();
    let begun = world.wait_for(PHASE_TIMEOUT, |world| {
        world.workload.signals.ready.load(Ordering::Relaxed)
    })?;
    if begun {
        let schedule = Schedule::of(seed);
        for fault in &schedule.faults {
            faults.push(world.inject(fault)?);
        }
        world.advance(schedule.quiet_period)?;
    }
    let majorities = world.workload.majority.end(clock::now());
    world.workload.signals.stop.store(true, Ordering::Relaxed);
    world.workload.probes = None;
    let ended = world.wait_for(PHASE_TIMEOUT, |_| clients.iter().all(JoinHandle::is_finished))?;
    for client in clients.into_iter().filter(JoinHandle::is_finished) {
        world.join(client)??;
    }
    let agreed = world.wait_converged()?;
    let mut evidence = world.evidence(majorities);
    for (holds, problem) in [
        (begun, "the cluster did not start"),
        (ended, "the clients did not end"),
        (agreed, "the nodes did not converge"),
    ] {
        if !holds {
            evidence.errors.push(format!("{problem} within {PHASE_TIMEOUT:?}"));
        }
    }
    let findings: Vec<_> = invariants::ALL
        .iter()
        .map(|(name, check)| (*name, check(&evidence)))
        .collect();
    world.count_background_faults();
    let (work, shortfalls) = coverage::measure(&evidence.record, &faults);
    let gap = invariants::write_gaps(&evidence)
        .into_iter()
        .max()
        .map(|WriteGap { duration, from }| {
            format!("the longest time without a write while a majority was connected: {duration:?} from {from:?} on")
        });
    Ok(Outcome {
        seed,
        command: "run".to_owned(),
        findings,
        fired: world.fired.clone(),
        shortfalls,
        summary: faults
            .iter()
            .map(InjectedFault::to_string)
            .chain([work])
            .chain(gap)
            .collect(),
        simulated: clock::now(),
        record: evidence.record,
    })
}

impl World {
    /// Starts the clients and the prober. Every second client uses the SDK.
    fn start_clients(&mut self, seed: u64) -> Result<Vec<JoinHandle<std::result::Result<(), InvalidId>>>> {
        let mut client = |number: u64| -> Result<Client> {
            let access = if number.is_multiple_of(2) {
                Access::Api(Box::new(self.sdk_session(number)?))
            } else {
                let dialer = self.network.dialer(DIRECT_HOST, DIRECT_HOST.uri());
                Access::Direct(Box::new(Session::new(
                    rng(seed, 0x2000 + number),
                    self.workload.topology,
                    dialer,
                )))
            };
            Ok(Client::new(
                number,
                access,
                seed,
                self.log.clone(),
                self.workload.signals.clone(),
            ))
        };
        let prober = client(PROBER)?;
        let clients = (1..=CLIENTS).map(client).collect::<Result<Vec<_>>>()?;
        let (sender, probes) = mpsc::channel(PROBES_QUEUED_MAX);
        self.workload.probes = Some(sender);
        let tasks = clients.into_iter().map(|client| self.clients.spawn(client.run()));
        Ok(tasks.chain([self.clients.spawn(prober.run_probes(probes))]).collect())
    }

    /// Records the faults that are not on the schedule.
    fn count_background_faults(&mut self) {
        let was_slow = self
            .machines
            .iter()
            .any(|machine| machine.log.fired(DiskFault::Slow) > 0);
        self.count_fault("slow-disk", was_slow);
        self.count_fault("torn-page", self.workload.pages_lost > 0);
        if self.workload.topology.is_far() {
            self.count_fault("far", self.far_round_trips() > 0);
        }
    }

    /// Injects one fault: waits for its start, applies it, and heals it.
    fn inject(&mut self, fault: &Fault) -> Result<InjectedFault> {
        let Fault {
            delay: after,
            kind,
            duration,
        } = *fault;
        self.advance(after)?;
        let target_node = match kind {
            Kind::Kill(target) | Kind::PowerLoss(target) | Kind::Partition(target) | Kind::OneWay(target, _) => {
                self.resolve(target)?
            }
            Kind::HoldLeader | Kind::PauseLeader => self.resolve(Target::Leader)?,
            Kind::PowerLossOfAll | Kind::Partial | Kind::Links(_) | Kind::Change(..) => None,
        };
        let from = clock::now();
        let name = target_node.map_or_else(String::new, |node| format!(" (n{node})"));
        self.log_line(format!("fault begins: {kind}{name}"));
        let (fired, effect) = match (kind, target_node) {
            (Kind::PowerLossOfAll, _) => self.power_loss(self.members(), duration)?,
            (Kind::Partial, _) => self.partition_partly(duration)?,
            (Kind::Links(fault), _) => self.impair(fault)?,
            (Kind::HoldLeader, Some(node)) => self.hold_leader(node)?,
            (Kind::Change(change, concurrent), _) => self.make_change(change, concurrent, duration)?,
            (Kind::PowerLoss(_), Some(node)) => self.power_loss(vec![node], duration)?,
            (Kind::PauseLeader, Some(node)) => self.pause(node, duration)?,
            (Kind::Kill(_), Some(node)) => self.kill(node, duration)?,
            (Kind::Partition(_), Some(node)) => self.partition(node, duration)?,
            (Kind::OneWay(_, direction), Some(node)) => self.partition_one_way(node, direction, duration)?,
            (_, None) => (false, "there was no leader to target".to_owned()),
        };
        self.log_line(format!("fault ends: {kind}{name}: {effect}"));
        self.count_fault(kind.name(), fired);
        if let Some(concurrent) = kind.concurrent_fault() {
            self.count_fault(concurrent.name(), fired);
        }
        Ok(InjectedFault {
            kind,
            from,
            to: clock::now(),
            effect,
            fired,
        })
    }

    /// Waits until all nodes have had the same applied index for [`STABLE_PERIOD`].
    pub(super) fn wait_converged(&mut self) -> Result<bool> {
        let applied = |world: &Self| {
            let members = world.members();
            let all: Vec<_> = members
                .iter()
                .filter_map(|node| world.machine(*node).handle()?.view().applied_index())
                .collect();
            let same = all.len() == members.len() && all.windows(2).all(|pair| pair[0] == pair[1]);
            if same { all.first().copied() } else { None }
        };
        let end = clock::now() + PHASE_TIMEOUT;
        let mut since = (None, clock::now());
        while clock::now() < end {
            let now = applied(self);
            if now != since.0 || now.is_none() {
                since = (now, clock::now());
            } else if clock::now().saturating_sub(since.1) >= STABLE_PERIOD {
                return Ok(true);
            }
            self.step()?;
        }
        Ok(false)
    }

    pub(super) fn evidence(&self, majorities: Vec<Interval>) -> Evidence {
        let mut evidence = Evidence {
            record: self.log.take(),
            latency_max: self.workload.topology.latency_max,
            voters: self.workload.voters.clone(),
            removed: self.workload.removed.clone(),
            backups: self.workload.backups.iter().map(check_restore).collect(),
            majorities,
            rebuilt: self.workload.rebuilt.clone(),
            survivors: self.workload.survivors.clone(),
            ..Evidence::default()
        };
        for id in self.members() {
            match self
                .machine(id)
                .inspect(|handle| Node::read(handle, &evidence.record.archive))
            {
                Some(Ok(node)) => evidence.nodes.push(node),
                Some(Err(error)) => evidence.errors.push(format!("n{id}: {error}")),
                None => evidence.errors.push(format!("n{id} is not running")),
            }
        }
        evidence
    }
}
