//! Rebalance plans, guardrails, and the state of the rebalancer's controller.

use proto::v1::{
    self,
    rebalance_plan::{self, r#move},
};
use statemachine::record::{
    Approvers, Guardrail, MoveState, PeerShare, Plan, PlanBody, PlanPurpose, PlanState, PlannedMove, Rebalancer,
};

use crate::{duration, time};

/// Converts a plan without its moves and loads, as lists, watches and the audit trail show it.
#[must_use]
pub fn plan_head(plan: &Plan) -> v1::RebalancePlan {
    let (meta, progress) = (&plan.meta, plan.progress());
    v1::RebalancePlan {
        id: plan.id.to_string(),
        state: plan_state(plan.state).into(),
        purpose: purpose(plan.purpose).into(),
        namespace: text(plan.namespace.as_ref()),
        moves: Vec::new(),
        before: Vec::new(),
        after: Vec::new(),
        not_moved: Vec::new(),
        progress: Some(rebalance_plan::Progress {
            total: progress.total,
            done: progress.done,
            moving: progress.moving,
            skipped: progress.skipped,
            failed: progress.failed,
            time_left: plan.time_left_ms().map(duration),
        }),
        paused: plan.paused,
        throttled: plan.throttled.as_ref().map(guardrail),
        actor: plan.actor.clone(),
        reason: plan.reason.clone(),
        ticket: plan.ticket.clone(),
        needs_approval: match plan.approvers {
            Approvers::None => String::new(),
            Approvers::Operator | Approvers::Admin | Approvers::TwoAdmins => plan.approvers.as_str().to_owned(),
        },
        approved_by: plan.approvals.iter().map(|given| given.actor.clone()).collect(),
        outcome: plan.outcome(),
        rollback_of: text(plan.rollback_of.as_ref()),
        version: meta.version,
        etag: meta.etag().to_string(),
        created_revision: meta.created.revision.0,
        changed_revision: meta.changed.revision.0,
        created_at: Some(time(meta.created_wall_ms)),
        changed_at: Some(time(meta.changed_wall_ms)),
        expires_at: Some(time(plan.expires.wall_ms)),
        started_at: plan.started.map(|stamp| time(stamp.wall_ms)),
        finished_at: plan.finished.map(|stamp| time(stamp.wall_ms)),
    }
}

/// Converts a plan with its moves and loads.
#[must_use]
pub fn plan(plan: &Plan, body: &PlanBody) -> v1::RebalancePlan {
    let moves = (0..).zip(&body.moves).zip(body.move_reasons());
    let moves = moves.map(|((index, planned), why)| planned_move(body, planned, plan.move_state(index), why));
    v1::RebalancePlan {
        moves: moves.collect(),
        before: body.before.iter().map(peer_load).collect(),
        after: body.shares_after().iter().map(peer_load).collect(),
        not_moved: body.not_moved.iter().map(guardrail).collect(),
        ..plan_head(plan)
    }
}

fn planned_move(body: &PlanBody, planned: &PlannedMove, state: MoveState, why: String) -> rebalance_plan::Move {
    let source = body.share_of(&planned.from);
    rebalance_plan::Move {
        namespace: planned.shard.namespace.to_string(),
        shard: planned.shard.index,
        from: planned.from.to_string(),
        to: planned.to.to_string(),
        state: move_state(state).into(),
        why,
        detail: state.detail(planned),
        load: source.map_or(planned.load, |share| shown_load(share, planned.load)),
    }
}

fn move_state(state: MoveState) -> r#move::State {
    match state {
        MoveState::Pending => r#move::State::Pending,
        MoveState::Moving => r#move::State::Moving,
        MoveState::Done => r#move::State::Done,
        MoveState::Skipped(_) => r#move::State::Skipped,
        MoveState::Failed(_) => r#move::State::Failed,
    }
}

/// Converts the state of a plan.
#[must_use]
pub fn plan_state(state: PlanState) -> rebalance_plan::State {
    match state {
        PlanState::Pending => rebalance_plan::State::Pending,
        PlanState::Executing => rebalance_plan::State::Executing,
        PlanState::Completed => rebalance_plan::State::Completed,
        PlanState::Failed => rebalance_plan::State::Failed,
        PlanState::Cancelled => rebalance_plan::State::Cancelled,
        PlanState::Rejected => rebalance_plan::State::Rejected,
        PlanState::Stale => rebalance_plan::State::Stale,
    }
}

fn purpose(purpose: PlanPurpose) -> rebalance_plan::Purpose {
    match purpose {
        PlanPurpose::Load => rebalance_plan::Purpose::Load,
        PlanPurpose::Newcomers => rebalance_plan::Purpose::Newcomers,
        PlanPurpose::Rollback => rebalance_plan::Purpose::Rollback,
    }
}

/// Converts a peer's load and share, rounded to whole units.
#[must_use]
pub fn peer_load(share: &PeerShare) -> v1::PeerLoad {
    v1::PeerLoad {
        peer: share.peer.to_string(),
        load: shown_load(share, share.load),
        share: shown_load(share, share.share),
        percent: share.percent(),
        shards: share.shards,
        unit: share.unit.as_str().to_owned(),
    }
}

/// Rounds a load to whole units. Sums of reports can exceed what a JSON number holds exactly, so it is capped.
fn shown_load(share: &PeerShare, load: u64) -> u64 {
    share.in_units(load).min((1 << 53) - 1)
}

/// Converts a guardrail, and adds this release's sentences for it.
#[must_use]
pub fn guardrail(guardrail: &Guardrail) -> v1::Guardrail {
    let (measured, limit) = guardrail.measure();
    v1::Guardrail {
        peer: text(guardrail.peer.as_ref()),
        rule: guardrail.rule.name().to_owned(),
        measured,
        limit,
        retry_at: guardrail.retry_wall_ms.map(time),
        detail: guardrail.detail(),
        hint: guardrail.hint(),
        namespace: text(guardrail.namespace.as_ref()),
    }
}

/// Converts the controller's record. The mode fields stay empty, because they come from the settings.
#[must_use]
pub fn rebalancer(rebalancer: &Rebalancer) -> v1::Rebalancer {
    let (meta, findings) = (&rebalancer.meta, &rebalancer.findings);
    let outside = findings.outside.iter().map(|outlier| v1::rebalancer::Outlier {
        peer: outlier.peer.to_string(),
        percent: outlier.percent,
        since: Some(time(outlier.since.wall_ms)),
        due: outlier.due,
        newcomer: findings.newcomers.iter().any(|newcomer| newcomer.peer == outlier.peer),
    });
    v1::Rebalancer {
        state: rebalancer.state.as_str().to_owned(),
        // A controller that has always been steady has no such time.
        since: (rebalancer.since.wall_ms > 0).then(|| time(rebalancer.since.wall_ms)),
        plan: text(rebalancer.plan.as_ref()),
        outside: outside.collect(),
        outside_count: findings.outside_count,
        guardrails: findings.guardrails.iter().map(guardrail).collect(),
        mode: String::new(),
        newcomers: String::new(),
        version: meta.version,
        etag: meta.etag().to_string(),
        changed_revision: meta.changed.revision.0,
    }
}

fn text(id: Option<&impl ToString>) -> String {
    id.map(ToString::to_string).unwrap_or_default()
}
