//! `approvals.approve`, `approvals.reject`, `approvals.end`

use super::approver::{check_another_person, check_not_counted, check_scope};
use crate::{
    ApprovalId, ApproveStaged, Effects, EndStaged, Event, Handler, Record, RejectStaged, Rejection, Rule, View, check,
    record::{Approval, ApprovalState, Decision, Kind, Scope},
    staging::{self, StaleRequest},
};

/// Maximum number of requests that one command ends.
const ENDED_PER_COMMAND_MAX: usize = 100;

impl Handler for ApproveStaged {
    fn action(&self) -> &'static str {
        "approvals.approve"
    }

    fn target(&self) -> Option<(Kind, String)> {
        Some((Kind::Approval, self.id.to_string()))
    }

    fn rules(&self) -> &'static [&'static Rule] {
        &[
            check::APPROVAL_EXISTS,
            check::APPROVAL_UNDECIDED,
            check::APPROVAL_IN_TIME,
            check::APPROVER_IS_ANOTHER,
            check::APPROVER_TOLD_APART,
            check::APPROVER_MAY,
            check::APPROVER_COUNTS,
            check::APPROVAL_FRESH,
        ]
    }

    fn validate(&self, view: &View<'_>) -> Result<Effects, Rejection> {
        let mut approval = decidable_request(view, &self.id)?.clone();
        let actor = &view.origin.actor;
        let earlier = approval.decisions.iter().filter(|decision| decision.agrees);
        let earlier = earlier.map(|decision| decision.actor.as_str());
        check_another_person(view, &self.id, approval.requester(), earlier)?;
        // A rule that has become stricter applies to pending requests. A laxer one does not.
        approval.approvers = approval.approvers.max(approval.command.handler().approvers(view.mesh));
        check_scope(view, approval.approvers, self.scope)?;
        let scope = approval.approvers.scope();
        let counted = approval.decisions.iter().filter(|decision| decision.scope >= scope);
        check_not_counted(view, &self.id, counted.map(|decision| decision.actor.as_str()))?;
        approval.decisions.retain(|decision| decision.actor != *actor);
        approval.decisions.push(new_decision(view, self.scope, true));
        let given = Event::ApprovalGiven {
            approval: self.id.clone(),
            actor: actor.clone(),
        };
        if approval.approval_count() < approval.approvers.count() {
            // Do not collect approvals for a request that can no longer be executed.
            check_fresh(view, &self.id, staging::replan(view.mesh, &approval))?;
            return Ok(Effects::default().event(given).put(Record::Approval(approval.into())));
        }
        let mut effects = check_fresh(view, &self.id, staging::execute(view, &approval))?;
        effects.events.insert(0, given);
        approval.detail = staging::executed_detail(&approval);
        if approval.command.handler().is_applied_by_proposer() {
            // Nothing has changed yet: the approval permits the requester to make the change.
            approval.expires_ms = view
                .stamp
                .mesh_time_ms
                .saturating_add(view.mesh.settings().approvals_ttl_ms);
            approval.detail = format!("{} has leave to make the change, once", approval.requester());
        }
        Ok(effects.end_approval(approval, ApprovalState::Approved))
    }
}

impl Handler for RejectStaged {
    fn action(&self) -> &'static str {
        "approvals.reject"
    }

    fn target(&self) -> Option<(Kind, String)> {
        Some((Kind::Approval, self.id.to_string()))
    }

    fn rules(&self) -> &'static [&'static Rule] {
        &[
            check::APPROVAL_EXISTS,
            check::APPROVAL_UNDECIDED,
            check::APPROVAL_IN_TIME,
            check::APPROVAL_FRESH,
            check::APPROVER_MAY,
            check::FIELDS_VALID,
        ]
    }

    fn validate(&self, view: &View<'_>) -> Result<Effects, Rejection> {
        let mut approval = decidable_request(view, &self.id)?.clone();
        let actor = &view.origin.actor;
        if approval.requester() == actor {
            approval.detail = format!("taken back by {actor}");
        } else {
            check_scope(view, approval.approvers, self.scope)?;
            let has_reason = !view.origin.reason.is_empty();
            let why = has_reason.then_some(()).ok_or_else(|| {
                let why = "say why, for whoever asked";
                Rejection::invalid("reason", why)
            });
            view.check_result(check::FIELDS_VALID, why)?;
            approval.detail = format!("rejected by {actor}: {}", view.origin.reason);
        }
        approval.decisions.push(new_decision(view, self.scope, false));
        Ok(Effects::default().end_approval(approval, ApprovalState::Rejected))
    }
}

impl Handler for EndStaged {
    fn action(&self) -> &'static str {
        "approvals.end"
    }

    fn target(&self) -> Option<(Kind, String)> {
        None
    }

    fn validate(&self, view: &View<'_>) -> Result<Effects, Rejection> {
        let due = view.mesh.approvals_to_end(view.stamp.mesh_time_ms);
        let due = due.take(ENDED_PER_COMMAND_MAX);
        Ok(due.fold(Effects::default(), |effects, (approval, state, detail)| {
            let approval = Approval {
                detail,
                ..approval.clone()
            };
            effects.end_approval(approval, state)
        }))
    }
}

impl Effects {
    /// Ends a request.
    fn end_approval(self, mut approval: Approval, state: ApprovalState) -> Self {
        approval.state = state;
        let approval_id = approval.id.clone();
        self.event(Event::ApprovalEnded {
            approval: approval_id,
            state,
        })
        .put(Record::Approval(approval.into()))
    }
}

/// Returns the request if it can still be decided.
fn decidable_request<'a>(view: &View<'a>, id: &ApprovalId) -> Result<&'a Approval, Rejection> {
    let found = view.mesh.approval(id);
    let exists = found.is_some();
    let missing = || Rejection::NotFound {
        kind: Kind::Approval.as_str().to_owned(),
        id: id.to_string(),
    };
    view.check(check::APPROVAL_EXISTS, u8::from(exists), 1, exists, missing)?;
    let found = found.ok_or_else(missing)?;
    let state = found.state;
    let undecided = match state {
        ApprovalState::Approved | ApprovalState::Rejected => false,
        ApprovalState::Pending | ApprovalState::Expired | ApprovalState::Stale => true,
    };
    let (now_ms, pending) = (view.stamp.mesh_time_ms, ApprovalState::Pending.as_str());
    view.check(check::APPROVAL_UNDECIDED, state.as_str(), pending, undecided, || {
        Rejection::ApprovalFinished {
            approval: id.clone(),
            state,
        }
    })?;
    let in_time = state != ApprovalState::Expired && (found.expires_ms > now_ms || !found.is_pending());
    let for_ms = now_ms.saturating_sub(found.expires_ms);
    view.check(check::APPROVAL_IN_TIME, format!("{for_ms} ms"), "0 ms", in_time, || {
        Rejection::ApprovalExpired {
            approval: id.clone(),
            for_ms,
        }
    })?;
    if state == ApprovalState::Stale {
        return check_fresh(view, id, Err(StaleRequest::Changed(found.detail.clone())));
    }
    Ok(found)
}

/// Records the check that a request would still have its original effects.
fn check_fresh<T>(view: &View<'_>, id: &ApprovalId, planned: Result<T, StaleRequest>) -> Result<T, Rejection> {
    let planned = planned.map_err(|stale| stale.into_rejection(id.clone(), view.mesh.feature_level()));
    let checked = planned.as_ref().map(drop).map_err(Clone::clone);
    view.check_result(check::APPROVAL_FRESH, checked)?;
    planned
}

fn new_decision(view: &View<'_>, scope: Scope, agrees: bool) -> Decision {
    Decision {
        actor: view.origin.actor.clone(),
        agrees,
        scope,
        reason: view.origin.reason.clone(),
        at: view.position,
        wall_ms: view.stamp.wall_ms,
    }
}
