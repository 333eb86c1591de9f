//! The rebalancer under failovers: the leader is replaced after every persisted step of a plan and of the controller.
//!
//! `script` plays the operator and the peers, `failover` replaces leaders, and [`checks`] judges the recorded [`Step`]s.

pub mod checks;
mod failover;
mod report;
mod script;
mod step;

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use parking_lot::Mutex;
use statemachine::{Revision, record::RebalancerState};

use self::script::{Script, ScriptResult};
pub use self::{
    failover::{Failover, LeaderFault},
    step::{Step, Transition},
};
use super::cluster::{World, invariants, topology::Topology};
use crate::world::{
    Result, clock,
    findings::{Findings, one_owner},
    history::Record,
};

/// The simulation advances in ticks of this length, so a fault follows its step within one.
const TICK: Duration = Duration::from_millis(4);
/// A run ends early if it makes no step for this long.
const IDLE_MAX: Duration = Duration::from_secs(50);
/// A run ends early beyond this many steps per shard. So many steps mean that each failover itself causes a step.
const STEPS_PER_SHARD_MAX: usize = 10;
/// The invariants of consensus that apply to this scenario too.
const CONSENSUS_INVARIANTS: [&str; 5] = ["audit-chain", "digests", "leaders", "positions", "rebuild"];

/// The parameters of a run.
#[derive(Debug, Clone, Copy)]
pub struct Options {
    /// Determines the cluster, the faults, the number of concurrent moves and all timing.
    pub seed: u64,
    /// The number of shards. A run moves about a third of them.
    pub shards: u32,
}

impl Options {
    /// Returns the limit on concurrent moves. Six consecutive seeds combine both limits with each choice of faults.
    fn moves_max(self) -> u32 {
        if self.seed % 6 < 3 { 1 } else { 3 }
    }
}

/// The record and the verdict of a run.
pub struct Run {
    /// Its parameters.
    pub options: Options,
    /// The persisted steps, in order.
    pub steps: Vec<Step>,
    /// The leader changes, in order.
    pub failovers: Vec<Failover>,
    /// The findings of each invariant.
    pub findings: Vec<(&'static str, Findings)>,
    /// The simulated time at its end.
    pub simulated: Duration,
    record: Record,
}

impl Run {
    /// Returns the faults that did not fire, and the steps and states that were not exercised.
    fn shortfalls(&self) -> Vec<String> {
        let misfires = self.failovers.iter().filter(|failover| !failover.fired());
        let mut gaps: Vec<_> = misfires
            .map(|failover| format!("fault did not fire: {failover}"))
            .collect();
        let covered: BTreeSet<_> = self.failovers.iter().flat_map(|failover| &failover.revisions).collect();
        let missed = self.steps.iter().filter(|step| !covered.contains(&step.revision));
        gaps.extend(missed.map(|step| format!("no failover followed {step}")));
        let reached: Vec<_> = self.steps.iter().flat_map(Step::transitions).collect();
        let required = RebalancerState::ALL.map(Transition::Controller);
        let absent = required.iter().filter(|transition| !reached.contains(transition));
        gaps.extend(absent.map(|transition| format!("never reached: {transition}")));
        gaps
    }
}

/// Runs the scenario for one seed.
///
/// # Errors
/// The simulation itself failed. Violations are in the outcome.
pub fn run(options: Options) -> Result<Run> {
    let mut topology = Topology::of(options.seed);
    // An election between distant regions may take longer than the time in which moves have to resume.
    if topology.is_far() {
        topology.latency_max = Topology::SMALL.latency_max;
    }
    let mut world = World::start(options.seed, topology, 0, TICK)?;
    let result = Arc::new(Mutex::new(ScriptResult::default()));
    let script = Script::new(options, &mut world, Arc::clone(&result))?;
    world.clients.spawn(script.run());
    let mut scenario = Scenario {
        options,
        world,
        steps: Vec::new(),
        failovers: Vec::new(),
        scanned: Revision(0),
    };
    scenario.play(&result)?;
    let result = result.lock().clone();
    scenario.judge(&result)
}

struct Scenario {
    options: Options,
    world: World,
    steps: Vec<Step>,
    failovers: Vec<Failover>,
    /// The last revision that was searched for a step.
    scanned: Revision,
}

impl Scenario {
    /// Replaces the leader after every step, until the script has ended or is stuck.
    fn play(&mut self, result: &Mutex<ScriptResult>) -> Result {
        let mut covered = 0;
        while self.steps.len() <= self.options.shards as usize * STEPS_PER_SHARD_MAX {
            let last = self.steps.last().map_or(Duration::ZERO, |step| step.at);
            let is_covered = covered == self.steps.len();
            if clock::now() > last + IDLE_MAX || (is_covered && result.lock().end.is_some()) {
                break;
            }
            if !is_covered && let Some(leader) = self.world.leading_node() {
                let revisions = self.steps[covered..].iter().map(|step| step.revision).collect();
                covered = self.steps.len();
                self.fail_over(leader, revisions)?;
            } else {
                self.tick()?;
            }
        }
        Ok(())
    }

    /// Advances time, and records the steps that any node has applied meanwhile.
    fn tick(&mut self) -> Result {
        self.world.step()?;
        for machine in &self.world.machines {
            let Some(view) = machine.inspect(raft::Handle::view) else {
                continue;
            };
            while self.scanned < view.state().mesh.position().revision {
                self.scanned = self.scanned.next();
                let recorded = view
                    .unit(self.scanned)?
                    .ok_or("an applied revision is missing from history")?;
                if let Some(step) = Step::of(&recorded.unit, clock::now()) {
                    self.world.log_line(step.to_string());
                    self.steps.push(step);
                }
            }
        }
        Ok(())
    }

    fn judge(mut self, script: &ScriptResult) -> Result<Run> {
        let simulated = clock::now();
        // If the nodes never agree, the invariant `digests` reports it.
        self.world.wait_converged()?;
        let evidence = self.world.evidence(Vec::new());
        let mut findings = checks::all(&self.steps, simulated);
        findings.push(("one-owner", one_owner(&script.serving)));
        findings.push(("completion", script.completion(&evidence.record)));
        let consensus = invariants::ALL
            .iter()
            .filter(|(name, _)| CONSENSUS_INVARIANTS.contains(name));
        findings.extend(consensus.map(|(name, check)| (*name, check(&evidence))));
        Ok(Run {
            options: self.options,
            steps: self.steps,
            failovers: self.failovers,
            findings,
            simulated,
            record: evidence.record,
        })
    }
}
