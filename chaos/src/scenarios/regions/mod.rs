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

use raft::Handle;
use statemachine::Revision;

pub use self::scenarios::Scenario;
use self::{checks::Evidence, workload::Workload};
use crate::world::{
    Result, clock,
    findings::one_owner,
    layout::Layout,
    machine::{Tuning, shorten_logs},
    outcome::Outcome,
    report::flag,
    simulation,
};

type World = simulation::World<Workload>;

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

/// Runs one seed.
///
/// # Errors
/// The simulation itself failed. Violations are in the outcome.
pub fn run(options: Options) -> Result<Outcome> {
    let tuning = Tuning {
        configure: shorten_logs,
        ..Tuning::default()
    };
    let mut world = World::new(options.seed, options.layout(), tuning, Workload::new)?;
    let played = world.set_up().and_then(|()| match options.scenario {
        Some(scenario) => scenario.play(&mut world, options.seed),
        None => faults::play(&mut world, faults::Fault::all()),
    });
    let progress = world.verdict(&played);
    let tails = world
        .settle()
        .and_then(|()| world.wait_served())
        .and_then(|()| world.wait_probed())
        .and_then(|()| world.list_tails());
    let convergence = world.verdict(&tails);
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
    findings.extend(world.scripted_reports());
    let ((writes, cut), terms) = (evidence.write_counts(), world.observer.tenures.len());
    Ok(Outcome {
        seed: options.seed,
        command: options.command(),
        findings,
        fired: world.fired.clone(),
        shortfalls: Vec::new(),
        summary: vec![
            format!("nodes: {}", options.layout()),
            format!(
                "{writes} writes acknowledged, {cut} of them cut off; {} units in tails; {terms} terms",
                tails.len()
            ),
        ],
        simulated: clock::now(),
        record: world.log.take(),
    })
}
