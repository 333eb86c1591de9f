//! `rebalance.observe`

use crate::{
    Effects, Handler, Rejection, SetRebalancer, View,
    model::rejection::check_range,
    rebalance::lifecycle,
    record::{Findings, Kind, Rebalancer, RebalancerState},
};

impl Handler for SetRebalancer {
    fn action(&self) -> &'static str {
        "rebalance.observe"
    }

    fn target(&self) -> Option<(Kind, String)> {
        Some((Kind::Rebalancer, Rebalancer::ID.to_owned()))
    }

    fn min_feature_level(&self) -> u32 {
        3
    }

    fn validate(&self, view: &View<'_>) -> Result<Effects, Rejection> {
        let findings = self.findings.clone();
        for (field, length, limit) in [
            ("outside", findings.outside.len(), Findings::OUTSIDE_MAX),
            ("guardrails", findings.guardrails.len(), Findings::GUARDRAILS_MAX),
            ("newcomers", findings.newcomers.len(), Findings::NEWCOMERS_MAX),
        ] {
            check_range(field, length as u64, 0..=limit as u64)?;
        }
        let before = view.mesh.rebalancer().cloned().unwrap_or_default();
        if before.meta.version != self.version {
            return Ok(Effects::unchanged());
        }
        let (state, plan) = match (lifecycle::open_plan(view.mesh, &[]), self.state) {
            (Some((state, id)), _) => (state, Some(id)),
            (None, RebalancerState::Steady | RebalancerState::Investigating | RebalancerState::Draining) => {
                (self.state, None)
            }
            (
                None,
                RebalancerState::PlanPending
                | RebalancerState::Executing
                | RebalancerState::Completed
                | RebalancerState::Failed,
            ) => (before.state, before.plan.clone()),
        };
        Ok(lifecycle::store_rebalancer(
            view,
            Rebalancer {
                state,
                plan,
                findings,
                ..before
            },
        ))
    }
}
