//! `rebalance.approve`, `rebalance.reject`

use std::collections::BTreeSet;

use super::{check_none_executes, require_plan};
use crate::{
    ApprovalId, ApprovePlan, Effects, Event, Handler, MeshState, RejectPlan, Rejection, Rule, View, check,
    handlers::approvals::approver::{check_another_person, check_not_counted, check_scope},
    rebalance::lifecycle,
    record::{Approvers, Kind, Plan, PlanApproval, PlanEnd, PlanVerb},
};

impl Handler for ApprovePlan {
    fn action(&self) -> &'static str {
        "rebalance.approve"
    }

    fn target(&self) -> Option<(Kind, String)> {
        Some((Kind::Plan, self.id.to_string()))
    }

    fn min_feature_level(&self) -> u32 {
        3
    }

    fn also_counts_as(&self, _mesh: &MeshState) -> Vec<&'static str> {
        vec!["rebalance.execute"]
    }

    /// The plan collects its own approvals, so this request is never staged.
    fn approvers(&self, _mesh: &MeshState) -> Approvers {
        Approvers::None
    }

    fn rules(&self) -> &'static [&'static Rule] {
        &[
            check::PLAN_EXISTS,
            check::PLAN_STEP_ALLOWED,
            check::PLAN_FRESH,
            check::APPROVER_IS_ANOTHER,
            check::APPROVER_TOLD_APART,
            check::APPROVER_MAY,
            check::APPROVER_COUNTS,
            check::NO_PLAN_EXECUTES,
        ]
    }

    fn validate(&self, view: &View<'_>) -> Result<Effects, Rejection> {
        let (before, body) = require_plan(view, &self.id, PlanVerb::Approve)?;
        let stale = lifecycle::staleness(view.mesh, before, &BTreeSet::new(), view.stamp);
        let stale = stale.map(|why| Rejection::PlanStale {
            plan: self.id.clone(),
            why,
        });
        view.check_result(check::PLAN_FRESH, stale.map_or(Ok(()), Err))?;
        let (mut plan, mut effects) = (before.clone(), Effects::default());
        if view.origin.is_internal() {
            // The mode may have changed since the controller looked.
            if !lifecycle::is_automatic(view.mesh, &plan, body) {
                return Ok(Effects::unchanged());
            }
            plan.approvers = Approvers::None;
        } else {
            // A rule that has become stricter applies to pending plans. A laxer one does not.
            plan.approvers = plan.approvers.max(lifecycle::approvers(view.mesh, body));
            self.check_approver(view, &plan)?;
            let (actor, scope) = (view.origin.actor.clone(), self.scope);
            effects = effects.event(Event::PlanApproved {
                plan: self.id.clone(),
                actor: actor.clone(),
            });
            plan.approvals.retain(|approval| approval.actor != actor);
            plan.approvals.push(PlanApproval { actor, scope });
        }
        if counted_approvers(&plan).count() < plan.approvers.count() {
            return Ok(effects.and(lifecycle::store(view, vec![plan])));
        }
        check_none_executes(view, body)?;
        Ok(effects.and(lifecycle::store(view, lifecycle::start(view, plan, body))))
    }
}

impl ApprovePlan {
    /// Applies the checks of staged requests, if the plan falls under an approval rule and has a requester.
    fn check_approver(&self, view: &View<'_>, plan: &Plan) -> Result<(), Rejection> {
        let Some(requester) = plan.requester().filter(|_| plan.approvers != Approvers::None) else {
            return Ok(());
        };
        let id = ApprovalId::of_plan(&plan.id);
        let earlier = plan.approvals.iter().map(|approval| approval.actor.as_str());
        check_another_person(view, &id, requester, earlier)?;
        check_scope(view, plan.approvers, self.scope)?;
        check_not_counted(view, &id, counted_approvers(plan))
    }
}

/// Returns the approvers that count toward the plan's rule.
fn counted_approvers(plan: &Plan) -> impl Iterator<Item = &str> {
    let qualified = plan
        .approvals
        .iter()
        .filter(|approval| approval.scope >= plan.approvers.scope());
    qualified
        .map(|approval| approval.actor.as_str())
        .filter(|actor| Some(*actor) != plan.requester())
}

impl Handler for RejectPlan {
    fn action(&self) -> &'static str {
        "rebalance.reject"
    }

    fn target(&self) -> Option<(Kind, String)> {
        Some((Kind::Plan, self.id.to_string()))
    }

    fn min_feature_level(&self) -> u32 {
        3
    }

    fn rules(&self) -> &'static [&'static Rule] {
        &[check::PLAN_EXISTS, check::PLAN_STEP_ALLOWED, check::APPROVER_MAY]
    }

    fn validate(&self, view: &View<'_>) -> Result<Effects, Rejection> {
        let mut plan = require_plan(view, &self.id, PlanVerb::Reject)?.0.clone();
        let (actor, reason) = (view.origin.actor.clone(), view.origin.reason.clone());
        if plan.requester().is_some_and(|requester| requester != actor) {
            check_scope(view, plan.approvers, self.scope)?;
        }
        plan.finish(PlanEnd::Rejected { actor, reason }, view.stamp);
        Ok(lifecycle::store(view, vec![plan]))
    }
}
