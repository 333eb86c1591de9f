//! `rebalance.advance`, `rebalance.expire`

use crate::{
    AdvancePlan, Effects, ExpirePlans, Handler, Origin, Rejection, View,
    handlers::shards::{
        move_shards::begin_move,
        plan_progress::{has_ended, start_cooldown},
    },
    rebalance::{due::plans_to_expire, execute, lifecycle},
    record::{Kind, MoveCause},
};

impl Handler for AdvancePlan {
    fn action(&self) -> &'static str {
        "rebalance.advance"
    }

    fn target(&self) -> Option<(Kind, String)> {
        Some((Kind::Plan, self.id.to_string()))
    }

    fn min_feature_level(&self) -> u32 {
        3
    }

    fn validate(&self, view: &View<'_>) -> Result<Effects, Rejection> {
        let Some(step) = self.step(view.mesh, view.stamp) else {
            return Ok(Effects::unchanged());
        };
        let mut plan = step.plan;
        // The moves carry the plan's requester and ticket.
        let origin = Origin {
            actor: plan.requester().unwrap_or(&plan.actor).to_owned(),
            ticket: plan.ticket.clone(),
            ..view.origin.clone()
        };
        let as_requester = View {
            origin: &origin,
            ..*view
        };
        let mut effects = Effects::default();
        for (index, shard, to) in step.begin {
            let mut begun = begin_move(&as_requester, shard, to, MoveCause::Balanced, None);
            // A move between peers that send no heartbeats switches at once.
            if has_ended(&begun) {
                plan.execution.running.remove(&index);
                start_cooldown(view, &plan, &mut begun);
            }
            effects = effects.and(begun);
        }
        plan.execution.width = execute::estimate_concurrency(view.mesh, &plan);
        execute::finish_if_over(&mut plan, view.stamp);
        Ok(effects.and(lifecycle::store(view, vec![plan])))
    }
}

impl Handler for ExpirePlans {
    fn action(&self) -> &'static str {
        "rebalance.expire"
    }

    fn target(&self) -> Option<(Kind, String)> {
        None
    }

    fn min_feature_level(&self) -> u32 {
        3
    }

    fn validate(&self, view: &View<'_>) -> Result<Effects, Rejection> {
        Ok(lifecycle::store(
            view,
            plans_to_expire(view.mesh, &self.unfit, view.stamp).collect(),
        ))
    }
}
