//! Chooses the next moves of an executing plan, records how they end, and decides when the plan is over.

use std::collections::BTreeSet;

use super::eligibility::{Eligibility, Obstacle, is_balancing_to};
use crate::{
    MeshState, PeerId, Stamp,
    plan::move_limits::RunningMoves,
    record::{
        Guardrail, GuardrailRule, MoveFailure, MoveReason, MoveState, MoveStep, Plan, PlanBody, PlanEnd, PlanPurpose,
        PlanState, PlannedMove, Shard, SkipReason,
    },
};

/// One command stops beginning moves at this number, so that its unit stays within the size limit.
const BEGIN_MAX: usize = 200;
/// A plan fails if more than this share of its moves, or of its trial, is refused or times out.
pub(super) const FAILED_PERCENT_MAX: u64 = 20;
/// A plan fails if rising latency throttles it for this long.
pub(super) const LATENCY_THROTTLE_MAX_MS: u64 = 600_000;
/// Added to a plan's deadline for elections and other delays between its moves.
const DEADLINE_SLACK_MS: u64 = 600_000;
/// The number of moves from which a plan's concurrency is estimated.
const WIDTH_SAMPLE: usize = 512;

/// The next step of an executing plan.
pub(crate) struct Advance<'a> {
    /// The plan's record after the step.
    pub plan: Plan,
    /// The moves to begin: index, shard and target.
    pub begin: Vec<(u32, &'a Shard, &'a PeerId)>,
}

/// Returns the next step of a plan; none if nothing would change.
pub(crate) fn advance<'a>(
    mesh: &'a MeshState,
    before: &Plan,
    throttle: Option<&Guardrail>,
    unfit: &BTreeSet<PeerId>,
    now: Stamp,
) -> Option<Advance<'a>> {
    let body = mesh
        .plan_body(&before.id)
        .filter(|_| before.state == PlanState::Executing)?;
    let before = with_time_counted(before, now);
    let mut plan = before.clone();
    cancel_lost_moves(mesh, &mut plan);
    let mut chooser = Chooser {
        mesh,
        body,
        unfit,
        eligibility: Eligibility::new(mesh, plan.purpose, now),
        running: RunningMoves::now(mesh),
        step: Advance {
            plan,
            begin: Vec::new(),
        },
    };
    if let Some(end) = overdue_reason(mesh, &before, body, throttle, now) {
        chooser.step.plan.finish(end, now);
        return Some(chooser.step);
    }
    let throttled = chooser.choose(throttle);
    let mut step = chooser.step;
    // The measured value changes constantly, so the record is rewritten only for a different guardrail.
    if !before
        .throttled
        .as_ref()
        .zip(throttled.as_ref())
        .is_some_and(|(old, new)| old.is_same_hit(new))
    {
        step.plan.throttled = throttled;
    }
    let rule = |plan: &Plan| plan.throttled.as_ref().map(|guardrail| guardrail.rule);
    if step.plan.execution != before.execution || rule(&step.plan) != rule(&before) {
        step.plan.execution.progressed_ms = now.mesh_time_ms;
    }
    (step.plan != before).then_some(step)
}

/// Walks the body from the cursor on.
struct Chooser<'a, 'b> {
    mesh: &'a MeshState,
    body: &'a PlanBody,
    unfit: &'b BTreeSet<PeerId>,
    eligibility: Eligibility<'a>,
    running: RunningMoves,
    step: Advance<'a>,
}

impl<'a> Chooser<'a, '_> {
    /// Begins or skips moves in order, until one has to wait. Returns the guardrail that it waits for, if any.
    fn choose(&mut self, throttle: Option<&Guardrail>) -> Option<Guardrail> {
        loop {
            let (plan, index) = (&self.step.plan, self.step.plan.execution.cursor);
            let planned = self.body.moves.get(index as usize)?;
            // Half a swap may be worse than none, so the second half ignores pause, throttle and trial.
            if planned.reason != MoveReason::SwapBack {
                let waits =
                    (index >= plan.trial_moves() && self.is_trial_running()) || self.step.begin.len() >= BEGIN_MAX;
                if plan.paused || throttle.is_some() || waits {
                    return throttle.filter(|_| !plan.paused).cloned();
                }
            }
            let checked = self.check(index, planned);
            let execution = &mut self.step.plan.execution;
            match checked {
                Ok(_) if index == 1 && statemachine_rules::is_planted("skipped-move") => {}
                Ok(shard) => {
                    let to = if statemachine_rules::is_planted("stray-move") {
                        &self.body.moves.first()?.to
                    } else {
                        &planned.to
                    };
                    self.running.add(self.mesh, shard, to);
                    self.step.begin.push((index, shard, to));
                    execution.running.insert(index);
                }
                Err(Obstacle::Skip(reason)) => drop(execution.skipped.insert(index, reason)),
                // Waiting behind its own moves is normal progress.
                Err(Obstacle::Wait(guardrail)) => return execution.running.is_empty().then_some(guardrail),
            }
            execution.cursor += 1;
        }
    }

    /// Returns true if the plan's other moves must wait for its trial.
    ///
    /// A fill's trial tests the newcomer. From feature level 5, it does not wait for the old owners to drain their streams.
    fn is_trial_running(&self) -> bool {
        let (mesh, plan) = (self.mesh, &self.step.plan);
        let ends_when_prepared = plan.purpose == PlanPurpose::Newcomers && mesh.feature_level() >= 5;
        let mut trial = in_flight(mesh, plan).take_while(|(index, _)| *index < plan.trial_moves());
        trial.any(|(_, planned)| {
            let moving = mesh.shard(&planned.shard).and_then(|shard| shard.moving.as_ref());
            !ends_when_prepared || moving.is_none_or(|moving| moving.step == MoveStep::Preparing)
        })
    }

    /// Returns the shard if the move, and the other half of its swap, may begin now.
    fn check(&mut self, index: u32, planned: &PlannedMove) -> Result<&'a Shard, Obstacle> {
        let shard = self.check_alone(planned)?;
        let previous = self.step.plan.move_state(index.saturating_sub(1));
        if planned.reason == MoveReason::SwapBack && matches!(previous, MoveState::Skipped(_) | MoveState::Failed(_)) {
            return Err(Obstacle::Skip(SkipReason::SwapBroken));
        }
        let mut limit = self.running.limit_reached(self.mesh, shard, &planned.to);
        if planned.reason == MoveReason::SwapOut
            && let Some(back) = self.body.moves.get(index as usize + 1)
        {
            let other = self.check_alone(back).map_err(|obstacle| match obstacle {
                Obstacle::Skip(_) => Obstacle::Skip(SkipReason::SwapBroken),
                wait @ Obstacle::Wait(_) => wait,
            })?;
            // With none of the plan's moves in flight, the limits may never admit both. Then the halves run in turn.
            if !self.step.plan.execution.running.is_empty() {
                let mut running = self.running.clone();
                running.add(self.mesh, shard, &planned.to);
                limit = limit.or_else(|| running.limit_reached(self.mesh, other, &back.to));
            }
        }
        limit.map_or(Ok(shard), |limit| Err(Obstacle::Wait(limit)))
    }

    fn check_alone(&mut self, planned: &PlannedMove) -> Result<&'a Shard, Obstacle> {
        let shard = self.eligibility.check(planned)?;
        match self.unfit.contains(&planned.to) {
            true => Err(Obstacle::Skip(SkipReason::TargetUnfit)),
            false => Ok(shard),
        }
    }
}

/// Returns the concurrency limit that keeps a plan's next move from beginning, if any.
#[must_use]
pub fn next_move_waits_for(mesh: &MeshState, plan: &Plan) -> Option<Guardrail> {
    let next = mesh.plan_body(&plan.id)?.moves.get(plan.execution.cursor as usize)?;
    RunningMoves::now(mesh).limit_reached(mesh, mesh.shard(&next.shard)?, &next.to)
}

/// Returns the reason to fail a plan that has taken too long, if any.
fn overdue_reason(
    mesh: &MeshState,
    plan: &Plan,
    body: &PlanBody,
    throttle: Option<&Guardrail>,
    now: Stamp,
) -> Option<PlanEnd> {
    let is_latency = |guardrail: &Guardrail| guardrail.rule == GuardrailRule::LatencyRise;
    if let Some(latency) = throttle.filter(|throttle| is_latency(throttle))
        && plan.throttled.as_ref().is_some_and(is_latency)
        && now.mesh_time_ms.saturating_sub(plan.execution.progressed_ms) >= LATENCY_THROTTLE_MAX_MS
    {
        return Some(PlanEnd::HealthWorsened(latency.clone()));
    }
    let over_slack_ms = plan.execution.active_ms.checked_sub(DEADLINE_SLACK_MS)?;
    let namespaces = body.namespaces().into_iter().filter_map(|id| mesh.namespace(id));
    let step_ms = namespaces.map(|namespace| namespace.spec.policy.step_ms).max()?;
    // A move has two steps, and other moves may leave room for only one at a time.
    (over_slack_ms > u64::from(plan.total) * 2 * step_ms).then_some(PlanEnd::DeadlinePassed)
}

/// Estimates how many of a plan's moves the concurrency limits admit at once.
pub(crate) fn estimate_concurrency(mesh: &MeshState, plan: &Plan) -> u32 {
    let moves = mesh.plan_body(&plan.id).into_iter().flat_map(|body| &body.moves);
    let (mut running, mut sampled, mut full_rounds, mut in_full_rounds) = (RunningMoves::default(), 0_u32, 0, 0);
    for planned in moves.skip(plan.trial_moves() as usize).take(WIDTH_SAMPLE) {
        let Some(shard) = mesh.shard(&planned.shard) else {
            continue;
        };
        let shard = Shard {
            owner: Some(planned.from.clone()),
            ..shard.clone()
        };
        if !running.can_move_to(mesh, &shard, &planned.to) {
            (running, full_rounds, in_full_rounds) = (RunningMoves::default(), full_rounds + 1, sampled);
        }
        running.add(mesh, &shard, &planned.to);
        sampled += 1;
    }
    in_full_rounds.checked_div(full_rounds).unwrap_or(sampled)
}

/// Returns a copy of the plan with its active time counted up to now. Every change of a started plan begins with this.
pub(crate) fn with_time_counted(before: &Plan, now: Stamp) -> Plan {
    let mut plan = before.clone();
    let is_halted = (plan.paused || plan.throttled.is_some()) && plan.execution.running.is_empty();
    if plan.state == PlanState::Executing && !is_halted {
        plan.execution.active_ms += now.mesh_time_ms.saturating_sub(plan.execution.counted_ms);
    }
    plan.execution.counted_ms = now.mesh_time_ms;
    plan
}

/// Returns a plan's moves in flight, with their indexes.
pub(crate) fn in_flight<'a>(mesh: &'a MeshState, plan: &'a Plan) -> impl Iterator<Item = (u32, &'a PlannedMove)> {
    let running = plan.execution.running.iter();
    running.filter_map(|index| Some((*index, mesh.plan_body(&plan.id)?.moves.get(*index as usize)?)))
}

/// Returns the moves in flight whose shard was deleted. No step ends them.
pub(crate) fn lost_moves(mesh: &MeshState, plan: &Plan) -> Vec<u32> {
    let runs = |planned: &PlannedMove| {
        let shard = mesh.shard(&planned.shard);
        shard.is_some_and(|shard| shard.epoch == planned.epoch && is_balancing_to(shard, &planned.to))
    };
    in_flight(mesh, plan)
        .filter(|(_, planned)| !runs(planned))
        .map(|(index, _)| index)
        .collect()
}

/// Records the moves of [`lost_moves`] as cancelled.
pub(crate) fn cancel_lost_moves(mesh: &MeshState, plan: &mut Plan) {
    for index in lost_moves(mesh, plan) {
        plan.execution.running.remove(&index);
        plan.execution.failed.insert(index, MoveFailure::Cancelled);
    }
}

/// Ends an executing plan if too many of its moves have failed, or if all have ended.
pub(crate) fn finish_if_over(plan: &mut Plan, now: Stamp) {
    let too_many_among = |first: u32| {
        let failures = plan.execution.failed.range(..first);
        let failures = failures.filter(|(_, failure)| **failure != MoveFailure::Cancelled);
        failures.count() as u64 * 100 > u64::from(first) * FAILED_PERCENT_MAX
    };
    if plan.state != PlanState::Executing {
        return;
    }
    if too_many_among(plan.total) {
        plan.finish(PlanEnd::MovesFailed, now);
    } else if too_many_among(plan.trial_moves()) {
        plan.finish(PlanEnd::TrialFailed, now);
    } else if plan.execution.cursor == plan.total && plan.execution.running.is_empty() {
        plan.finish(PlanEnd::Completed, now);
    }
}
