//! The steps of a planned failover. [`HandOver`] is its only commit point.

use super::{LEVEL, begin_failover::check_successor, check_unchanged, clone_topology, put_topology, swap_roles};
use crate::{
    AbortFailover, Effects, Event, FinishFailover, Freeze, HandOver, Handler, OperationId, Origin, Record, Rejection,
    TimelineId, View,
    handlers::{mesh::restore_mesh::fork, require_cluster, require_operation},
    record::{Failover, FailoverStep, Kind, Operation, OperationState, Phase, Topology},
};

/// The time within which the hand-over must follow the freeze, in ms of mesh time.
pub const FREEZE_MS: u64 = 10_000;

impl Handler for Freeze {
    fn action(&self) -> &'static str {
        "failover.freeze"
    }

    fn target(&self) -> Option<(Kind, String)> {
        Some((Kind::Operation, self.operation.to_string()))
    }

    fn min_feature_level(&self) -> u32 {
        LEVEL
    }

    fn validate(&self, view: &View<'_>) -> Result<Effects, Rejection> {
        let (mut topology, failover) = take_failover(view, &self.operation)?;
        check_unchanged(STEP, failover.step.as_str(), FailoverStep::Preflight.as_str())?;
        let running = require_operation(view, &self.operation)?;
        check_in_time(
            view,
            "the failover",
            running.terms.deadline.map_or(u64::MAX, |at| at.mesh_ms),
        )?;
        check_successor(view, &failover.to)?;
        let revision = view.position.revision;
        let until_ms = view.stamp.mesh_time_ms.saturating_add(FREEZE_MS);
        let detail = format!("waits for {} to reach revision {revision}", failover.to);
        let step = FailoverStep::Frozen { revision, until_ms };
        topology.failover = Some(Failover { step, ..failover });
        Ok(advance_step(running, detail).and(put_topology(view, topology)))
    }
}

impl Handler for HandOver {
    fn action(&self) -> &'static str {
        "failover.hand_over"
    }

    fn target(&self) -> Option<(Kind, String)> {
        Some((Kind::Operation, self.operation.to_string()))
    }

    fn min_feature_level(&self) -> u32 {
        LEVEL
    }

    fn new_timeline(&self) -> Option<TimelineId> {
        Some(self.timeline)
    }

    fn validate(&self, view: &View<'_>) -> Result<Effects, Rejection> {
        let (mut topology, failover) = take_failover(view, &self.operation)?;
        let FailoverStep::Frozen { revision, until_ms } = failover.step else {
            return Err(Rejection::outdated(STEP, failover.step.as_str(), "frozen"));
        };
        check_in_time(view, "the freeze", until_ms)?;
        check_unchanged("the successor's revision", self.revision, revision)?;
        check_unchanged("the successor's digest", self.digest, view.mesh.digest())?;
        let (mesh, timeline) = fork(view, &failover.to, self.timeline, view.mesh.epoch())?;
        let running = require_operation(view, &self.operation)?;
        let mut successor = require_cluster(view, &failover.to)?.clone();
        successor.ticket.clone_from(&running.ticket);
        let roles = swap_roles(view, &mut topology, successor)?;
        let detail = format!("waits for {} to take writes", failover.to);
        topology.failover = Some(Failover {
            step: FailoverStep::HandedOver,
            ..failover
        });
        Ok(advance_step(running, detail)
            .put(Record::Mesh(mesh.into()))
            .and(roles)
            .and(put_topology(view, topology))
            .event(Event::MeshHandedOver(timeline)))
    }
}

impl Handler for AbortFailover {
    fn action(&self) -> &'static str {
        "failover.abort"
    }

    fn target(&self) -> Option<(Kind, String)> {
        Some((Kind::Operation, self.operation.to_string()))
    }

    fn min_feature_level(&self) -> u32 {
        LEVEL
    }

    fn validate(&self, view: &View<'_>) -> Result<Effects, Rejection> {
        let why = &self.why[..self.why.floor_char_boundary(Origin::REASON_BYTES_MAX)];
        roll_back(view, &self.operation, OperationState::Failed, why.to_owned())
    }
}

impl Handler for FinishFailover {
    fn action(&self) -> &'static str {
        "failover.finish"
    }

    fn target(&self) -> Option<(Kind, String)> {
        Some((Kind::Operation, self.operation.to_string()))
    }

    fn min_feature_level(&self) -> u32 {
        LEVEL
    }

    fn validate(&self, view: &View<'_>) -> Result<Effects, Rejection> {
        let (topology, failover) = take_failover(view, &self.operation)?;
        check_unchanged(STEP, failover.step.as_str(), FailoverStep::HandedOver.as_str())?;
        let detail = format!("{} is active", failover.to);
        Ok(end_failover(view, &failover, OperationState::Succeeded, detail)?.and(put_topology(view, topology)))
    }
}

const STEP: &str = "the failover's step";

/// Cancels a failover that has not passed its commit point.
pub(in crate::handlers) fn cancel_failover(view: &View<'_>, id: &OperationId) -> Result<Effects, Rejection> {
    roll_back(
        view,
        id,
        OperationState::Cancelled,
        format!("cancelled by {}", view.origin.actor),
    )
}

fn roll_back(view: &View<'_>, id: &OperationId, state: OperationState, why: String) -> Result<Effects, Rejection> {
    let (topology, failover) = take_failover(view, id)?;
    if failover.step == FailoverStep::HandedOver {
        return Err(failover.into_rejection());
    }
    Ok(end_failover(view, &failover, state, why)?.and(put_topology(view, topology)))
}

/// Returns the topology without its failover, and that failover, which must belong to the operation.
fn take_failover(view: &View<'_>, id: &OperationId) -> Result<(Topology, Failover), Rejection> {
    let mut topology = clone_topology(view)?;
    match topology.failover.take() {
        Some(failover) if failover.operation == *id => Ok((topology, failover)),
        Some(other) => Err(Rejection::outdated("the running failover", other.operation, id)),
        None => Err(Rejection::outdated("the running failover", "none", id)),
    }
}

fn check_in_time(view: &View<'_>, what: &str, until_ms: u64) -> Result<(), Rejection> {
    match view.stamp.mesh_time_ms.checked_sub(until_ms) {
        Some(late_ms) => Err(Rejection::outdated(
            what,
            format!("{late_ms} ms past its deadline"),
            "time left",
        )),
        None => Ok(()),
    }
}

/// Finishes the operation's active step and begins the next.
fn advance_step(before: &Operation, detail: String) -> Effects {
    let mut after = Operation {
        detail,
        done: before.done + 1,
        ..before.clone()
    };
    let remaining = after.steps.iter_mut().filter(|step| step.phase != Phase::Done);
    for (step, phase) in remaining.zip([Phase::Done, Phase::Active]) {
        step.phase = phase;
    }
    let advanced = Event::OperationAdvanced {
        operation: before.id.clone(),
        step: before.done,
    };
    Effects::default().put(Record::Operation(after.into())).event(advanced)
}

/// Ends a failover's operation.
pub(super) fn end_failover(
    view: &View<'_>,
    failover: &Failover,
    state: OperationState,
    detail: String,
) -> Result<Effects, Rejection> {
    let mut after = Operation {
        state,
        detail,
        finished_wall_ms: Some(view.stamp.wall_ms),
        ..require_operation(view, &failover.operation)?.clone()
    };
    let succeeded = state == OperationState::Succeeded;
    for step in after.steps.iter_mut().filter(|step| step.phase != Phase::Done) {
        step.phase = if succeeded { Phase::Done } else { Phase::Skipped };
        after.done += u32::from(succeeded);
    }
    let finished = Event::OperationFinished {
        operation: after.id.clone(),
        state,
    };
    Ok(Effects::default().put(Record::Operation(after.into())).event(finished))
}
