//! The persisted steps of failovers and seedings, and running the simulation up to each of them.

use std::time::Duration;

use proto::v1;
use statemachine::{Role, record::FailoverStep};

use super::World;
use crate::world::{
    Result,
    layout::Region,
    machine::SeedStep,
    operator::{Call, Promotion},
    simulation::PHASE_TIMEOUT,
};

/// A persisted step. "Source" is the cluster that was active, and "target" the one that takes over.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Step {
    /// The source has begun a planned failover.
    Begun,
    Frozen,
    FreezeReplicated,
    HandedOver,
    HandOverReplicated,
    /// The target of an emergency failover has voted for itself.
    Voted,
    WitnessVoted,
    Seized,
    /// The source has returned with a tail, and fenced itself.
    Fenced,
    SeedBegun,
    SeedStaged,
    SeedFinished,
}

impl Step {
    pub const ALL: [Self; 12] = [
        Self::Begun,
        Self::Frozen,
        Self::FreezeReplicated,
        Self::HandedOver,
        Self::HandOverReplicated,
        Self::Voted,
        Self::WitnessVoted,
        Self::Seized,
        Self::Fenced,
        Self::SeedBegun,
        Self::SeedStaged,
        Self::SeedFinished,
    ];

    /// Returns true for a step of a planned failover.
    pub fn is_planned(self) -> bool {
        matches!(
            self,
            Self::Begun | Self::Frozen | Self::FreezeReplicated | Self::HandedOver | Self::HandOverReplicated
        )
    }

    pub fn name(self) -> &'static str {
        match self {
            Self::Begun => "begun",
            Self::Frozen => "frozen",
            Self::FreezeReplicated => "freeze-replicated",
            Self::HandedOver => "handed-over",
            Self::HandOverReplicated => "hand-over-replicated",
            Self::Voted => "voted",
            Self::WitnessVoted => "witness-voted",
            Self::Seized => "seized",
            Self::Fenced => "fenced",
            Self::SeedBegun => "seed-begun",
            Self::SeedStaged => "seed-staged",
            Self::SeedFinished => "seed-finished",
        }
    }
}

impl World {
    pub fn failover_step(&self, region: Region) -> Option<&FailoverStep> {
        Some(&self.observer.state(region)?.mesh.topology()?.failover.as_ref()?.step)
    }

    pub fn is_frozen(&self, region: Region) -> bool {
        matches!(self.failover_step(region), Some(FailoverStep::Frozen { .. }))
    }

    /// Begins a failover to `target`, and returns right after `step`, before any other host can learn of it.
    pub fn run_to(&mut self, step: Step, target: Region) -> Result<Call<v1::Cluster>> {
        let source = self.observer.active();
        let call = match step {
            Step::Begun | Step::Frozen | Step::FreezeReplicated | Step::HandedOver | Step::HandOverReplicated => {
                self.begin_hand_over(target)?
            }
            Step::Voted | Step::WitnessVoted | Step::Seized => self.isolate_and_promote(source, target)?,
            Step::Fenced | Step::SeedBegun | Step::SeedStaged | Step::SeedFinished => {
                let call = self.isolate_and_promote(source, target)?;
                self.wait_for_write(target)?;
                self.machines_of(source)
                    .for_each(|machine| machine.instruments.lock().seed_steps.clear());
                self.heal()?;
                call
            }
        };
        let vote = |world: &Self| world.observer.state(target).map(|state| state.cluster.vote().cloned());
        let witness_file = |world: &Self| {
            world
                .machines
                .iter()
                .find_map(|machine| machine.witness_file.0.lock().clone())
        };
        let has_applied = |world: &Self, step| {
            world
                .machines_of(source)
                .any(|machine| machine.instruments.lock().seed_steps.contains(&step))
        };
        let (vote_before, file_before) = (vote(self), witness_file(self));
        self.run_until(
            PHASE_TIMEOUT,
            &format!("the step {}", step.name()),
            |world| match step {
                Step::Begun => world.failover_step(source).is_some(),
                Step::Frozen => world.is_frozen(source),
                Step::FreezeReplicated => world.is_frozen(target),
                Step::HandedOver => world.observer.role(source) == Role::Passive,
                Step::HandOverReplicated | Step::Seized => world.observer.role(target) == Role::Active,
                Step::Voted => vote(world) != vote_before,
                Step::WitnessVoted => witness_file(world) != file_before,
                Step::Fenced => world.observer.role(source) == Role::Fenced,
                Step::SeedBegun => has_applied(world, SeedStep::Begun),
                Step::SeedStaged => has_applied(world, SeedStep::Staged),
                Step::SeedFinished => has_applied(world, SeedStep::Finished),
            },
        )?;
        self.log_line(format!("reached the step {}", step.name()));
        Ok(call)
    }

    fn isolate_and_promote(&mut self, source: Region, target: Region) -> Result<Call<v1::Cluster>> {
        self.isolate(source);
        self.advance(Duration::from_secs(1))?;
        self.begin_promotion(target, Promotion::Lossy)
    }
}
