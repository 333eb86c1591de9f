//! Rebalancer bugs that are planted to test the invariants.

use clap::ValueEnum;
use raft::{Handle, testing::tamper};
use statemachine::{
    BeginMoves, Command, Entry,
    record::{Guardrail, GuardrailRule, MoveCause, PlannedMove},
};

/// A bug to plant.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum Plant {
    /// Leaders treat a healthy target as unfit, and skip its moves.
    SkippedMove,
    /// The first leader to advance the plan moves a shard to a target of its own choice.
    StrayMove,
    /// Leaders that inherit a running plan throttle it forever.
    StalledPlan,
    /// The hot peer keeps serving a shard after it acknowledged that it stopped.
    LingeringOwner,
}

impl Plant {
    /// Changes how a node applies the commands that advance a plan with these moves.
    pub(super) fn inject_into_node(self, handle: &Handle, moves: &[PlannedMove]) {
        let Some(first) = moves.first().cloned() else { return };
        let other_target = moves
            .iter()
            .map(|planned| planned.to.clone())
            .find(|to| *to != first.to);
        let mut advances = 0;
        tamper(handle, move |entry| {
            let Entry::Command(proposal) = entry else { return };
            let Command::AdvancePlan(advance) = &mut proposal.command else {
                return;
            };
            advances += 1;
            match self {
                Self::SkippedMove => advance.unfit.extend(other_target.clone()),
                Self::StrayMove if advances == 1 => {
                    let stray = other_target
                        .clone()
                        .map(|to| (first.shard.clone(), first.epoch, to, MoveCause::Asked));
                    proposal.command = BeginMoves {
                        moves: Vec::from_iter(stray),
                        operation: None,
                    }
                    .into();
                }
                Self::StalledPlan if advances > 1 => {
                    advance.throttle = Some(Guardrail::new(GuardrailRule::Suspect, 1, 0))
                }
                Self::StrayMove | Self::StalledPlan | Self::LingeringOwner => {}
            }
        });
    }
}
