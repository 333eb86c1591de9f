//! Finds the request behind a change of a shard.

use std::sync::Arc;

use proto::v1::list_shard_history_response::Entry;
use statemachine::{
    MeshState, Record, RecordedUnit,
    record::{Kind, Operation, Plan, Shard, ShardId},
};

use crate::{read::history::changed_record, wire::convert};

/// Adds the requester and reason to a change that a controller made for an operation.
pub(super) fn attribute_to_operation(entry: &mut Entry, operation: &Operation) {
    attribute(entry, &operation.actor, &operation.reason, &operation.ticket);
}

/// Names the requester of a change, and adds the request's reason and ticket unless the change has its own.
fn attribute(entry: &mut Entry, requester: &str, reason: &str, ticket: &str) {
    requester.clone_into(&mut entry.asked_by);
    for (own, requested) in [(&mut entry.reason, reason), (&mut entry.ticket, ticket)] {
        if own.is_empty() {
            requested.clone_into(own);
        }
    }
}

pub(super) fn attribute_to_plan(entry: &mut Entry, plan: &Plan, shard: &ShardId, mesh: &MeshState) {
    entry.plan = plan.id.to_string();
    attribute(
        entry,
        plan.requester().unwrap_or(&plan.actor),
        &plan.reason,
        &plan.ticket,
    );
    if let Some(body) = mesh.plan_body(&plan.id) {
        let found = body
            .moves
            .iter()
            .zip(body.move_reasons())
            .find(|(planned, _)| planned.shard == *shard);
        entry.why = found.map(|(_, why)| why).unwrap_or_default();
    }
}

/// Returns the plan whose next moves a unit began.
pub(super) fn advanced_plan(recorded: &RecordedUnit) -> Option<Arc<Plan>> {
    let (_, id) = recorded.unit.target.split_once('/')?;
    match changed_record(recorded, Kind::Plan, id)? {
        Record::Plan(plan) => Some(plan),
        _ => None,
    }
}

/// Returns a shard before and after a unit, or `None` if the unit did not change it.
pub(super) fn shard_change<'a>(recorded: &'a RecordedUnit, id: &str) -> Option<(Option<&'a Shard>, Option<&'a Shard>)> {
    let mut all = recorded.unit.changes().iter();
    let change = all.find(|change| change.key().is_some_and(|(kind, key)| kind == Kind::Shard && key == id))?;
    Some((shard(change.before.as_ref()), shard(change.after.as_ref())))
}

/// Builds the history entry for one revision's change to a shard.
pub(super) fn entry(recorded: &RecordedUnit, id: &str) -> Entry {
    let unit = &recorded.unit;
    let (before, after) = shard_change(recorded, id).unwrap_or_default();
    let owner = before.and_then(|before| before.owner.as_ref());
    let operation_of = |shard: Option<&Shard>| {
        let moving = shard?.moving.as_ref()?;
        moving.operation.as_ref().map(ToString::to_string)
    };
    // A move that waits for no peer ends in the unit that begins it. Only the unit's target then names the operation.
    let unit_operation = || match unit.action.as_str() {
        "shards.begin_moves" => unit.target.strip_prefix("operation/").map(str::to_owned),
        _ => None,
    };
    let operation = operation_of(after)
        .or_else(|| operation_of(before))
        .or_else(unit_operation);
    Entry {
        revision: unit.position.revision.0,
        action: unit.action.clone(),
        actor: unit.origin.actor.clone(),
        reason: unit.origin.reason.clone(),
        ticket: unit.origin.ticket.clone(),
        at: Some(convert::time(unit.stamp.wall_ms)),
        previous_owner: owner.map(ToString::to_string).unwrap_or_default(),
        shard: after.map(convert::shard),
        operation: operation.unwrap_or_default(),
        ..Entry::default()
    }
}

fn shard(record: Option<&Record>) -> Option<&Shard> {
    match record {
        Some(Record::Shard(shard)) => Some(shard),
        _ => None,
    }
}
