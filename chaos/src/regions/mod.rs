//! Simulation of a mesh of two or three clusters and a witness, with whole nodes and the SDK.
//!
//! A run sets the mesh up (`setup`), and plays a seed's faults (`faults`) or one script (`scenarios`). It then heals
//! everything, and judges the records of `observer` and `workload` (`checks`).

mod advice;
mod checks;
mod faults;
mod operator;
mod scenarios;
mod setup;
mod step;
mod workload;

use std::{
    collections::BTreeMap,
    error::Error,
    io::{self, Write},
    time::Duration,
};

use raft::Handle;
use statemachine::Revision;

pub use self::scenarios::Scenario;
use self::{checks::Evidence, workload::Workload};
use crate::{
    clock,
    history::Record,
    invariants::Findings,
    report::{flag, plant_flag, write_findings, write_log},
    run::rebalance::checks::one_owner,
    stepped::{Result, layout::Layout, machine::Tuning, world},
};

type World = world::World<Workload>;

/// The parameters of a run.
#[derive(Debug, Clone, Copy)]
pub struct Options {
    /// Determines all timing; without a scenario, also the layout and the faults.
    pub seed: u64,
    /// A script to play instead of the seed's faults.
    pub scenario: Option<Scenario>,
}

impl Options {
    /// Returns the command line of such a run, without the seed.
    #[must_use]
    pub fn command(self) -> String {
        format!("regions{}", flag("scenario", self.scenario))
    }

    fn layout(self) -> Layout {
        self.scenario
            .map_or(faults::layout(self.seed), |scenario| scenario.layout(self.seed))
    }
}

/// The record and the verdict of a run.
pub struct Outcome {
    options: Options,
    findings: Vec<(&'static str, Findings)>,
    fired: BTreeMap<String, usize>,
    /// The counts of writes, tails and terms, in one line.
    summary: String,
    simulated: Duration,
    record: Record,
}

/// Runs one seed.
///
/// # Errors
/// The simulation itself failed. Violations are in the outcome.
pub fn run(options: Options) -> Result<Outcome> {
    let tuning = Tuning { has_short_logs: true };
    let mut world = World::new(options.seed, options.layout(), tuning, Workload::new)?;
    let played = world.set_up().and_then(|()| match options.scenario {
        Some(scenario) => scenario.play(&mut world, options.seed),
        None => faults::play(&mut world, faults::Fault::all()),
    });
    let progress = verdict(&world, played.as_ref().err().map(AsRef::as_ref));
    let tails = world
        .settle()
        .and_then(|()| world.wait_served())
        .and_then(|()| world.list_tails());
    let convergence = verdict(&world, tails.as_ref().err().map(AsRef::as_ref));
    let tails = tails.unwrap_or_default();

    let views = world
        .machines
        .iter()
        .filter_map(|machine| machine.inspect(Handle::view));
    let view = views.max_by_key(|view| (view.state().mesh.term(), view.position().revision));
    let view = view.ok_or_else(|| format!("cannot judge the run: no node runs: {played:?}"))?;
    let acks = world.workload.ledger.acks.lock().clone();
    let evidence = Evidence {
        observer: &world.observer,
        acks: &acks,
        mesh: &view.state().mesh,
        history: &view.units(Revision(1)..=view.position().revision, world.observer.units.len())?,
        tails: &tails,
    };
    let mut findings = evidence.check();
    let tokens = one_owner(&world.workload.checker.observations());
    findings.extend([("tokens", tokens), ("progress", progress), ("convergence", convergence)]);
    let ((writes, cut), terms) = (evidence.write_counts(), world.observer.tenures.len());
    Ok(Outcome {
        options,
        findings,
        fired: world.fired.clone(),
        summary: format!(
            "{writes} writes acknowledged, {cut} of them cut off; {} units in tails; {terms} terms",
            tails.len()
        ),
        simulated: clock::now(),
        record: world.log.take(),
    })
}

fn verdict(world: &World, error: Option<&(dyn Error + 'static)>) -> Findings {
    let violation = error.map(|error| format!("at {:?}: {error}", clock::now()));
    violation
        .iter()
        .for_each(|text| world.log_line(format!("FAILED {text}")));
    Findings {
        checked: 1,
        violations: violation.into_iter().collect(),
        suppressed: 0,
    }
}

impl Outcome {
    /// Returns true if every invariant held.
    #[must_use]
    pub fn passed(&self) -> bool {
        self.findings.iter().all(|(_, findings)| findings.violations.is_empty())
    }

    /// Returns the faults that did not fire, and the invariants that had nothing to check.
    #[must_use]
    pub fn gaps(&self) -> Vec<String> {
        let misfires = self.fired.iter().filter(|(_, times)| **times == 0);
        let idle = self.findings.iter().filter(|(_, findings)| findings.checked == 0);
        misfires
            .map(|(fault, _)| format!("fault did not fire: {fault}"))
            .chain(idle.map(|(name, _)| format!("invariant {name} had nothing to check")))
            .collect()
    }

    /// Writes the coverage and the verdicts; with `trace`, also every commit and fault.
    ///
    /// # Errors
    /// The output could not be written.
    pub fn write(&self, out: &mut impl Write, trace: bool) -> io::Result<()> {
        let (seed, seconds, gaps) = (self.options.seed, self.simulated.as_secs_f64(), self.gaps());
        let failed = !self.passed() || !gaps.is_empty();
        write_log(out, &self.record.lines, trace, false)?;
        writeln!(
            out,
            "seed {seed}: {seconds:.1} simulated seconds, log {}",
            self.record.hash()
        )?;
        writeln!(out, "  nodes: {}\n  {}", self.options.layout(), self.summary)?;
        if !self.fired.is_empty() {
            let fired: Vec<_> = self
                .fired
                .iter()
                .map(|(fault, times)| format!("{fault} {times}"))
                .collect();
            writeln!(out, "  fired: {}", fired.join(", "))?;
        }
        write_findings(out, &self.findings, &gaps)?;
        if failed {
            let command = self.options.command() + &plant_flag();
            writeln!(
                out,
                "replay: cargo run --bin meshkit-chaos -- {command} --seed {seed} --trace"
            )?;
        }
        Ok(())
    }
}
