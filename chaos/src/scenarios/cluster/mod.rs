//! Runs one seed: setup, a sequence of faults, a quiet period, and then the invariants.

mod changes;
pub mod coverage;
pub mod evidence;
mod faults;
pub mod invariants;
mod link_faults;
pub mod majority;
pub mod network;
pub mod node;
pub mod orders;
pub mod port;
mod rebuild;
mod report;
pub mod restored;
pub mod schedule;
pub mod sdk;
pub mod session;
pub mod single;
pub mod topology;
pub mod workload;
pub(super) mod world;

use std::{error::Error, sync::atomic::Ordering, time::Duration};

use raft::engine::memory::Fault as DiskFault;
use statemachine::Hash;

use self::{
    coverage::{Coverage, InjectedFault},
    evidence::{Evidence, Node},
    invariants::{self, Findings},
    majority::Interval,
    restored::check_restore,
    schedule::{Fault, Kind, Schedule, Target},
    world::World,
};

/// Timeout for each phase of a run, in simulated time.
pub(super) const PHASE_TIMEOUT: Duration = Duration::from_secs(30);
/// Time for which the nodes must stay in agreement to count as converged.
const STABLE_PERIOD: Duration = Duration::from_millis(500);

/// The parameters of a run.
#[derive(Debug, Clone, Copy)]
pub struct Options {
    /// The seed that determines the whole run.
    pub seed: u64,
}

/// The result of a run.
pub struct RunResult {
    /// The parameters.
    pub options: Options,
    /// The injected faults.
    pub faults: Vec<InjectedFault>,
    /// The input of the invariants.
    pub evidence: Evidence,
    /// The result of each invariant.
    pub findings: Vec<(&'static str, Findings)>,
    /// The coverage.
    pub coverage: Coverage,
    /// The duration in simulated time.
    pub simulated: Duration,
    /// Hash of its log.
    pub hash: Hash,
}

impl RunResult {
    /// Returns true if every invariant held.
    #[must_use]
    pub fn passed(&self) -> bool {
        self.findings.iter().all(|(_, findings)| findings.violations.is_empty())
    }
}

/// Runs a seed.
///
/// # Errors
/// The simulation itself failed. Invariant violations are in the result instead.
pub fn run(options: Options) -> Result<RunResult, Box<dyn Error>> {
    let mut world = World::new(options);
    let mut faults = Vec::new();
    let begun = world.run_until(PHASE_TIMEOUT, |world| world.signals.ready.load(Ordering::Relaxed))?;
    if begun {
        let schedule = Schedule::of(options.seed);
        for fault in &schedule.faults {
            faults.push(world.inject(fault)?);
        }
        world.advance(schedule.quiet_period)?;
    }
    let majorities = world.majority.end(world.sim.elapsed());
    world.signals.stop.store(true, Ordering::Relaxed);
    world.probes = None;
    let ended = world.run_until(PHASE_TIMEOUT, |world| world.clients_ended)?;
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
    let mut coverage = Coverage::of(&evidence.record, &faults, &findings);
    let slow = world
        .machines
        .iter()
        .map(|machine| machine.log.fired(DiskFault::Slow))
        .sum();
    coverage.count_background("slow-disk", slow);
    if world.topology.is_far() {
        coverage.count_background("far", world.far_round_trips());
    }
    coverage.count_background("torn-page", world.pages_lost);
    Ok(RunResult {
        options,
        faults,
        findings,
        coverage,
        simulated: world.sim.elapsed(),
        hash: evidence.record.hash(),
        evidence,
    })
}

impl World {
    /// Injects one fault: waits for its start, applies it, and heals it.
    fn inject(&mut self, fault: &Fault) -> Result<InjectedFault, Box<dyn Error>> {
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
            Kind::HoldLeader => self.resolve(Target::Leader)?,
            Kind::PowerLossOfAll | Kind::Partial | Kind::Links(_) | Kind::Change(..) => None,
        };
        let from = self.sim.elapsed();
        let name = target_node.map_or_else(String::new, |node| format!(" (n{node})"));
        self.log_line(format!("fault begins: {kind}{name}"));
        let (fired, effect) = match (kind, target_node) {
            (Kind::PowerLossOfAll, _) => self.power_loss(self.members(), duration)?,
            (Kind::Partial, _) => self.partition_partly(duration)?,
            (Kind::Links(fault), _) => self.impair(fault)?,
            (Kind::HoldLeader, Some(node)) => self.hold_leader(node)?,
            (Kind::Change(change, concurrent), _) => self.make_change(change, concurrent, duration)?,
            (Kind::PowerLoss(_), Some(node)) => self.power_loss(vec![node], duration)?,
            (Kind::Kill(_), Some(node)) => self.kill(node, duration)?,
            (Kind::Partition(_), Some(node)) => self.partition(node, duration)?,
            (Kind::OneWay(_, direction), Some(node)) => self.partition_one_way(node, direction, duration)?,
            (_, None) => (false, "there was no leader to target".to_owned()),
        };
        self.log_line(format!("fault ends: {kind}{name}: {effect}"));
        Ok(InjectedFault {
            kind,
            from,
            to: self.sim.elapsed(),
            effect,
            fired,
        })
    }

    /// Waits until all nodes have had the same applied index for [`STABLE_PERIOD`].
    pub(super) fn wait_converged(&mut self) -> Result<bool, Box<dyn Error>> {
        let applied = |world: &Self| {
            let members = world.members();
            let machines = world.machines.iter().filter(|machine| members.contains(&machine.id));
            let all: Vec<_> = machines
                .filter_map(|machine| machine.handle.lock().as_ref()?.view().applied_index())
                .collect();
            let same = all.len() == members.len() && all.windows(2).all(|pair| pair[0] == pair[1]);
            if same { all.first().copied() } else { None }
        };
        let end = self.sim.elapsed() + PHASE_TIMEOUT;
        let mut since = (None, self.sim.elapsed());
        while self.sim.elapsed() < end {
            let now = applied(self);
            if now != since.0 || now.is_none() {
                since = (now, self.sim.elapsed());
            } else if self.sim.elapsed().saturating_sub(since.1) >= STABLE_PERIOD {
                return Ok(true);
            }
            self.step()?;
        }
        Ok(false)
    }

    pub(super) fn evidence(&self, majorities: Vec<Interval>) -> Evidence {
        let mut evidence = Evidence {
            record: self.history.take(),
            latency_max: self.topology.latency_max,
            voters: self.voters.clone(),
            removed: self.removed.clone(),
            backups: self.backups.iter().map(check_restore).collect(),
            majorities,
            rebuilt: self.rebuilt.clone(),
            survivors: self.survivors.clone(),
            ..Evidence::default()
        };
        let members = self.members();
        for machine in self.machines.iter().filter(|machine| members.contains(&machine.id)) {
            let handle = machine.handle.lock().clone();
            match handle.map(|handle| Node::read(&handle, &evidence.record.archive)) {
                Some(Ok(node)) => evidence.nodes.push(node),
                Some(Err(error)) => evidence.errors.push(format!("n{}: {error}", machine.id)),
                None => evidence.errors.push(format!("n{} is not running", machine.id)),
            }
        }
        evidence
    }
}
