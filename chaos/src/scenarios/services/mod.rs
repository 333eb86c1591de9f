//! Simulation of several services: joined peers and routers on the SDK, against whole nodes with production's defaults.
//!
//! A seed draws the services and their faults (`plan`). A run starts them (`script`), and has drills for their exit
//! proofs (`exits`), a `poison` key and a `sick_leader`. It then injects the faults (`faults`) and `resizes` while the
//! `operator` acts, and waits for the recovery. The `invariants` judge what peers and routers did (`evidence`).
//! `truth` compares that with what the operator was told, and has its own `truth_drills`.
//!
//! `cuts` is a run of its own with the same services: a table of single cuts, of which none may stop an owner.
//! `waits` is another: it loses machines, the region or leaders, and limits the time until the keys are served again.
//! `missed_epoch` promotes a region that has missed an emergency failover.

pub mod cuts;
mod evidence;
mod exits;
mod fault_effects;
mod faults;
mod invariants;
mod keys;
mod link_faults;
mod listener;
mod member;
mod operator;
mod plan;
mod poison;
mod resizes;
mod router;
mod script;
mod sick_leader;
mod truth;
mod truth_drills;
mod verdicts;
pub mod waits;
mod workload;

pub use self::operator::missed_epoch;
use self::{evidence::Activity, operator::Script, plan::Plan, workload::Services};
use crate::world::{
    Result, clock,
    findings::Findings,
    machine::Tuning,
    outcome::{Outcome, shortfalls},
    random::rng,
    simulation,
};

type World = simulation::World<Services>;

/// A run with fewer served requests covers too little.
const REQUESTS_MIN: usize = 300;
/// A run in which fewer keys got a new token covers too little.
const NEW_TOKENS_MIN: usize = 3;

/// The kind of a run.
#[derive(Debug, Clone, Copy, clap::Args)]
pub struct Options {
    /// Makes some namespaces elastic, with splits, merges and a hot key that has readers.
    #[arg(long)]
    elastic: bool,
    /// Runs several regions with automatic failover, and then loses, recovers or restores the active one among faults.
    #[arg(long)]
    regions: bool,
}

impl Options {
    /// Returns the command line of a run, without the seed.
    #[must_use]
    pub fn command(self) -> String {
        let words = [
            ("services", true),
            (" --elastic", self.elastic),
            (" --regions", self.regions),
        ];
        words
            .into_iter()
            .filter_map(|(word, is_set)| is_set.then_some(word))
            .collect()
    }
}

/// Runs one seed.
///
/// # Errors
/// The simulation itself failed. Violations are in the outcome.
pub fn run(seed: u64, options: Options) -> Result<Outcome> {
    let plan = Plan::draw(&mut rng(seed, u64::from_be_bytes(*b"services")), options.elastic);
    let script = Script::draw(&mut rng(seed, u64::from_be_bytes(*b"operator")), options.regions);
    let layout = script.layout;
    let disks = tempfile::tempdir()?;
    let mut world = World::new(seed, layout, Tuning::default(), || Services::new(&plan, disks))?;
    let mut drill = Findings::default();
    let played = world.set_up().and_then(|()| {
        world.tempt_sentinel()?;
        world.poison_key(seed)?;
        world.wait_for_reader()?;
        world.wait_until_all_served()?;
        world.interrupt_service()?;
        world.deploy_service()?;
        drill = world.sicken_leader()?;
        if options.regions {
            world.delay_suspicion()?;
            operator::automatic::drill(&mut world, seed)?;
        }
        world.begin_faults(&plan)?;
        script.play(&mut world)?;
        world.end_faults(&plan)?;
        world.recover()
    });
    let mut progress = world.verdict(&played);
    world.workload.evidence.elections = world.observer.elections.clone();
    let mut findings = invariants::check(&world.workload.evidence);
    findings.extend(world.check_truth(&mut progress));
    findings.extend(world.scripted_reports());

    let Services {
        evidence,
        requests,
        reads,
        ..
    } = &world.workload;
    let model = verdicts::check(&mut rng(seed, u64::from_be_bytes(*b"verdicts")))?;
    findings.push(("dead-without-lease", model));
    findings.push(("one-active", world.observer.one_active.clone()));
    findings.push(("sick-leader", drill));
    findings.push(("progress", progress));
    let new_tokens = evidence.new_tokens() - world.workload.schedule.tokens_before;
    let waits = evidence.ownership.iter();
    let waits = waits.filter(|span| span.fact.activity == Activity::Request).count();
    let counts = [
        (*requests, REQUESTS_MIN, "requests"),
        (new_tokens, NEW_TOKENS_MIN, "new tokens"),
    ];
    let recovery = evidence
        .recovery
        .as_ref()
        .map(|recovery| format!("recovery: {recovery}"));
    let summary = [
        format!("nodes: {layout}"),
        format!("services: {plan}"),
        format!("operator: {script}"),
        format!("{requests} requests served, {new_tokens} new tokens, {waits} stops that waited for a request"),
    ];
    let reads = options.elastic.then(|| format!("{reads} reads served by a reader"));
    Ok(Outcome {
        seed,
        command: options.command(),
        findings,
        fired: world.fired.clone(),
        shortfalls: shortfalls(&counts),
        summary: summary.into_iter().chain(reads).chain(recovery).collect(),
        simulated: clock::now(),
        record: world.log.take(),
    })
}
