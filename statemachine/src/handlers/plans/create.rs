//! `rebalance.plan`, `rebalance.rollback`

use super::{check_none_executes, require_plan};
use crate::{
    CreatePlan, Effects, Event, Handler, MeshState, NamespaceId, PlanId, Record, Rejection, RollbackPlan, Rule, Stamp,
    View, check,
    handlers::{check_quota, require_namespace},
    plan::fair_limit::{FairCount, service_of},
    rebalance::{lifecycle, policy, rollback},
    record::{
        Approvers, Execution, Kind, Meta, Plan, PlanBody, PlanBodyRecord, PlanEnd, PlanPurpose, PlanState, PlanVerb,
    },
};

/// The number of plans that are kept. Dropped plans stay in the history.
pub const PLANS_KEPT: usize = 200;
/// The limit on operators' plans that are pending at once. Each service has a share of it.
pub const PLANS_PENDING_MAX: u64 = 32;

impl Handler for CreatePlan {
    fn action(&self) -> &'static str {
        "rebalance.plan"
    }

    fn target(&self) -> Option<(Kind, String)> {
        None
    }

    fn min_feature_level(&self) -> u32 {
        3
    }

    fn rules(&self) -> &'static [&'static Rule] {
        &[
            check::NAMESPACE_EXISTS,
            check::SETTINGS_KNOWN,
            check::FIELDS_VALID,
            check::NO_PLAN_EXECUTES,
            check::PLANS_BELOW_LIMIT,
        ]
    }

    fn audit_target(&self) -> String {
        self.namespace
            .as_ref()
            .map(|id| format!("namespace/{id}"))
            .unwrap_or_default()
    }

    fn validate(&self, view: &View<'_>) -> Result<Effects, Rejection> {
        if let Some(id) = &self.namespace {
            require_namespace(view, id)?;
        }
        view.check_result(
            check::SETTINGS_KNOWN,
            policy::check_settings(view.mesh, view.mesh.settings()),
        )?;
        view.check_result(check::FIELDS_VALID, self.check())?;
        let plan = new_pending_plan(view, self.purpose, self.namespace.clone(), &self.body);
        store_new_plan(view, plan, self.body.clone())
    }
}

impl CreatePlan {
    fn check(&self) -> Result<(), Rejection> {
        if self.purpose == PlanPurpose::Rollback {
            return Err(Rejection::invalid(
                "plan",
                "a rollback has to name the plan that it undoes",
            ));
        }
        if let Some(id) = &self.namespace
            && self.body.moves.iter().any(|planned| planned.shard.namespace != *id)
        {
            return Err(Rejection::invalid("plan", "it moves a shard of another namespace"));
        }
        self.body.check()
    }
}

impl Handler for RollbackPlan {
    fn action(&self) -> &'static str {
        "rebalance.rollback"
    }

    fn target(&self) -> Option<(Kind, String)> {
        Some((Kind::Plan, self.id.to_string()))
    }

    fn min_feature_level(&self) -> u32 {
        3
    }

    fn rules(&self) -> &'static [&'static Rule] {
        &[
            check::PLAN_EXISTS,
            check::PLAN_STEP_ALLOWED,
            check::PLAN_CAN_BE_UNDONE,
            check::PLANS_BELOW_LIMIT,
        ]
    }

    fn validate(&self, view: &View<'_>) -> Result<Effects, Rejection> {
        let (original, body) = require_plan(view, &self.id, PlanVerb::Rollback)?;
        let body = rollback::inverse(view.mesh, original, body, view.stamp);
        view.check(
            check::PLAN_CAN_BE_UNDONE,
            body.moves.len(),
            1,
            !body.moves.is_empty(),
            || Rejection::NothingToRollBack {
                plan: self.id.clone(),
                obstacle: body.not_moved.first().cloned().map(Box::new),
            },
        )?;
        let plan = Plan {
            rollback_of: Some(self.id.clone()),
            ..new_pending_plan(view, PlanPurpose::Rollback, original.namespace.clone(), &body)
        };
        store_new_plan(view, plan, body)
    }
}

/// Builds the head of a new plan.
fn new_pending_plan(view: &View<'_>, purpose: PlanPurpose, namespace: Option<NamespaceId>, body: &PlanBody) -> Plan {
    let ttl_ms = view.mesh.settings().rebalance_plan_ttl_ms;
    Plan {
        id: PlanId::at(view.position),
        state: PlanState::Pending,
        purpose,
        namespace,
        rollback_of: None,
        actor: view.origin.actor.clone(),
        by_controller: view.origin.is_internal(),
        reason: view.origin.reason.clone(),
        ticket: view.origin.ticket.clone(),
        approvers: Approvers::None,
        approvals: Vec::new(),
        total: u32::try_from(body.moves.len()).unwrap_or(u32::MAX),
        execution: Execution::default(),
        paused: false,
        throttled: None,
        created_ms: view.stamp.mesh_time_ms,
        expires: Stamp {
            mesh_time_ms: view.stamp.mesh_time_ms.saturating_add(ttl_ms),
            wall_ms: view.stamp.wall_ms.saturating_add(ttl_ms),
        },
        started: None,
        finished: None,
        end: None,
        meta: Meta::default(),
    }
}

fn store_new_plan(view: &View<'_>, mut plan: Plan, body: PlanBody) -> Result<Effects, Rejection> {
    let id = plan.id.clone();
    let heads = if body.moves.is_empty() {
        let obstacle = body.not_moved.first().cloned();
        plan.finish(obstacle.map_or(PlanEnd::Completed, PlanEnd::Blocked), view.stamp);
        vec![plan]
    } else if lifecycle::is_automatic(view.mesh, &plan, &body) {
        check_none_executes(view, &body)?;
        lifecycle::start(view, plan, &body)
    } else {
        check_pending_limit(view, &plan, &body)?;
        plan.approvers = lifecycle::approvers(view.mesh, &body);
        vec![plan]
    };
    let effects = prune_plans(view)
        .event(Event::PlanCreated(id.clone()))
        .and(lifecycle::store(view, heads));
    let meta = Meta::default();
    Ok(effects.put(Record::PlanBody(PlanBodyRecord { id, body, meta }.into())))
}

/// Operators and the controller have separate limits. The controller's is per pool, and refuses a deposed leader's duplicate.
fn check_pending_limit(view: &View<'_>, plan: &Plan, body: &PlanBody) -> Result<(), Rejection> {
    let others = view
        .mesh
        .pending_plans()
        .filter(|other| other.by_controller == plan.by_controller);
    let (count, limit) = match plan.by_controller {
        true => {
            let repeats = |other: &&Plan| other.purpose == plan.purpose && lifecycle::overlaps(view.mesh, other, body);
            (others.filter(repeats).count() as u64, 1)
        }
        false => {
            let bodies = others.filter_map(|other| view.mesh.plan_body(&other.id));
            let pending = FairCount::from_iter(bodies.map(|body| first_service(view.mesh, body)));
            pending.usage(view.mesh, first_service(view.mesh, body), PLANS_PENDING_MAX)
        }
    };
    check_quota(view, check::PLANS_BELOW_LIMIT, "pending rebalance plans", count, limit)
}

/// Returns the service against which a plan counts: that of its first move.
fn first_service<'a>(mesh: &'a MeshState, body: &'a PlanBody) -> &'a str {
    body.moves
        .first()
        .map_or("", |planned| service_of(mesh, &planned.shard.namespace))
}

/// Drops an ended plan if the limit is reached. Within the older half, fills and plans that moved nothing go first.
fn prune_plans(view: &View<'_>) -> Effects {
    if view.mesh.plans().count() < PLANS_KEPT {
        return Effects::default();
    }
    let ended = view
        .mesh
        .plans()
        .filter(|plan| plan.state.has_ended() && plan.execution.running.is_empty());
    let is_worth_keeping = |plan: &&Plan| plan.purpose != PlanPurpose::Newcomers && plan.progress().done > 0;
    let dropped = ended.take(PLANS_KEPT / 2).min_by_key(is_worth_keeping);
    dropped.map_or_else(Effects::default, |plan| {
        Effects::default()
            .delete(Kind::Plan, plan.id.as_str())
            .delete(Kind::PlanBody, plan.id.as_str())
    })
}
