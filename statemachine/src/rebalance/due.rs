//! Finds the work that [`AdvancePlan`] and [`ExpirePlans`] would do. The controller proposes them only if there is any.

use std::collections::BTreeSet;

use super::{execute, lifecycle};
use crate::{
    AdvancePlan, ExpirePlans, MeshState, PeerId, Stamp,
    plan::move_limits::MoveStart,
    record::{MoveCause, Plan, PlanEnd},
};

impl AdvancePlan {
    /// Returns true if the command would change anything at this time.
    #[must_use]
    pub fn would_change(&self, mesh: &MeshState, now: Stamp) -> bool {
        self.step(mesh, now).is_some()
    }

    /// Returns the moves that the command would begin at this time.
    #[must_use]
    pub fn moves(&self, mesh: &MeshState, now: Stamp) -> Vec<MoveStart> {
        let begin = self.step(mesh, now).into_iter().flat_map(|step| step.begin);
        begin
            .map(|(_, shard, to)| (shard.id.clone(), shard.epoch, to.clone(), MoveCause::Balanced))
            .collect()
    }

    pub(crate) fn step<'a>(&self, mesh: &'a MeshState, now: Stamp) -> Option<execute::Advance<'a>> {
        execute::advance(mesh, mesh.plan(&self.id)?, self.throttle.as_ref(), &self.unfit, now)
    }
}

impl ExpirePlans {
    /// Returns true if the command would change anything at this time.
    #[must_use]
    pub fn is_due(&self, mesh: &MeshState, now: Stamp) -> bool {
        plans_to_expire(mesh, &self.unfit, now).next().is_some()
    }
}

/// Returns the heads that [`ExpirePlans`] changes. Heads of started plans can be large, so it takes one of them at a time.
pub(crate) fn plans_to_expire(mesh: &MeshState, unfit: &BTreeSet<PeerId>, now: Stamp) -> impl Iterator<Item = Plan> {
    let stale = mesh.pending_plans().filter_map(move |plan| {
        let why = lifecycle::staleness(mesh, plan, unfit, now)?;
        let mut plan = plan.clone();
        plan.finish(PlanEnd::Stale(why), now);
        Some(plan)
    });
    let mut unsettled = mesh
        .plans()
        .find(|plan| plan.state.has_ended() && !execute::lost_moves(mesh, plan).is_empty())
        .cloned();
    if let Some(plan) = &mut unsettled {
        execute::cancel_lost_moves(mesh, plan);
    }
    stale.chain(unsettled)
}
