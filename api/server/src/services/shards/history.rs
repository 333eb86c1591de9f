//! The change history of a shard.

use std::sync::Arc;

use proto::v1::{self, list_shard_history_response::Entry};
use raft::View;
use statemachine::{
    MeshState, OperationId, Record, RecordedUnit, Revision,
    record::{Kind, MoveCause, Plan, Shard, ShardId},
};
use tonic::Response;

use super::{missing_shard_error, shard_id};
use crate::{
    Error,
    read::{
        cursor::Filter,
        history::{ReadCancellation, changed_record},
        paging::Page,
    },
    services::{Api, ServiceRequest},
    wire::convert,
};

/// Maximum number of a shard's changes that are searched for the start of its move.
const MOVE_CHANGES_MAX: usize = 16;

impl Api {
    pub(super) async fn shard_history_page(
        &self,
        rpc: ServiceRequest<v1::ListShardHistoryRequest>,
    ) -> Result<Response<v1::ListShardHistoryResponse>, Error> {
        let v1::ListShardHistoryRequest {
            namespace,
            shard,
            limit,
            cursor,
        } = &rpc.message;
        let shard = shard_id(namespace, *shard)?;
        let id = shard.to_string();
        let view = self.view(&rpc).await?;
        let page = Page::begin(
            &self.core.pager,
            view,
            *limit,
            cursor,
            Filter::new("ListShardHistory", &[&id]).within(&rpc.call.reach()),
        )?;
        let below = match page.after.as_deref() {
            None => page.revision().next(),
            Some(text) => Revision(
                text.parse()
                    .map_err(|_| Error::invalid("cursor", "not a cursor of this list"))?,
            ),
        };
        let (view, max) = (page.view.clone(), page.limit.saturating_add(1));
        let wanted = shard.clone();
        let read = move |cancellation: &ReadCancellation| {
            let mut entries = Vec::new();
            for revision in view.changes_before(Kind::Shard, &id, below, max)? {
                if cancellation.is_cancelled() {
                    return Err(crate::read::history::deadline_error());
                }
                let Some(recorded) = view.unit(revision)? else { continue };
                let Some(mut entry) = entry(&recorded, &id) else {
                    continue;
                };
                if let Some(plan) = plan_of(&view, &recorded, &id)? {
                    attribute_to_plan(&mut entry, &plan, &wanted, &view.state().mesh);
                }
                entries.push(entry);
            }
            Ok(entries)
        };
        let call = &rpc.call;
        let mut found: Vec<Entry> = self.core.history.read(&call.request_id, call.deadline, read).await?;
        let mesh = &page.view.state().mesh;
        let reach = call.reach();
        found.retain(|entry| reach.had_namespace(mesh, &shard.namespace, Revision(entry.revision)));
        for entry in &mut found {
            attribute_to_operation(entry, mesh);
            if let Some(shard) = &mut entry.shard {
                convert::add_routing(shard, mesh);
            }
        }
        // A deleted shard still has a history until it is compacted.
        if found.is_empty() && page.after.is_none() && mesh.shard(&shard).is_none() {
            return Err(missing_shard_error(mesh, &shard));
        }
        let (items, next_cursor) = page.fill(&self.core.pager, None, found.into_iter(), |last| {
            last.revision.to_string()
        });
        let response = v1::ListShardHistoryResponse {
            items,
            next_cursor,
            revision: page.revision().0,
            epoch: mesh.epoch().0,
            version_vector: convert::version_vector(mesh),
        };
        Ok(self.respond_page(&page, response))
    }
}

/// Returns the subject that asked for a shard's last move up to a revision, if the history still has it.
pub(in crate::services) fn mover(view: &View, shard: &ShardId, revision: Revision) -> Result<Option<String>, Error> {
    let id = shard.to_string();
    for revision in view.changes_before(Kind::Shard, &id, revision.next(), MOVE_CHANGES_MAX)? {
        let Some(recorded) = view.unit(revision)? else { continue };
        let (before, after) = match shard_change(&recorded, &id) {
            Some((Some(before), Some(after))) => (before, after),
            // Earlier changes belong to another shard that had this number.
            Some((None, _)) => break,
            Some((Some(_), None)) | None => continue,
        };
        if after.moving.is_some() || before.owner != after.owner {
            let moving = after.moving.as_ref().or(before.moving.as_ref());
            let actor = moving.map_or(&recorded.unit.origin.actor, |moving| &moving.actor);
            return Ok(Some(actor.clone()));
        }
    }
    Ok(None)
}

/// Adds the requester and reason to a change that a controller made for an operation.
fn attribute_to_operation(entry: &mut Entry, mesh: &MeshState) {
    let id = entry.operation.parse::<OperationId>().ok();
    let Some(operation) = id.and_then(|id| mesh.operation(&id)) else {
        return;
    };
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

fn attribute_to_plan(entry: &mut Entry, plan: &Plan, shard: &ShardId, mesh: &MeshState) {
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

/// Returns the plan whose move of a shard began, advanced or ended in a unit.
///
/// A move does not store its plan id. The unit that began the move contains the plan record, even if the plan was
/// deleted since.
fn plan_of(view: &View, recorded: &RecordedUnit, id: &str) -> Result<Option<Arc<Plan>>, Error> {
    if let Some(plan) = advanced_plan(recorded) {
        return Ok(Some(plan));
    }
    let (before, after) = shard_change(recorded, id).unwrap_or_default();
    let moving = after.into_iter().chain(before).find_map(|shard| shard.moving.as_ref());
    if moving.is_none_or(|moving| moving.cause != MoveCause::Balanced) {
        return Ok(None);
    }
    for revision in view.changes_before(Kind::Shard, id, recorded.unit.position.revision, MOVE_CHANGES_MAX)? {
        if let Some(plan) = view.unit(revision)?.as_deref().and_then(advanced_plan) {
            return Ok(Some(plan));
        }
    }
    Ok(None)
}

/// Returns the plan whose next moves a unit began.
fn advanced_plan(recorded: &RecordedUnit) -> Option<Arc<Plan>> {
    let (_, id) = recorded.unit.target.split_once('/')?;
    match changed_record(recorded, Kind::Plan, id)? {
        Record::Plan(plan) => Some(plan),
        _ => None,
    }
}

/// Returns a shard before and after a unit, or `None` if the unit did not change it.
fn shard_change<'a>(recorded: &'a RecordedUnit, id: &str) -> Option<(Option<&'a Shard>, Option<&'a Shard>)> {
    let mut all = recorded.unit.changes().iter();
    let change = all.find(|change| change.key().is_some_and(|(kind, key)| kind == Kind::Shard && key == id))?;
    Some((shard(change.before.as_ref()), shard(change.after.as_ref())))
}

/// Builds the history entry for one revision's change to a shard.
fn entry(recorded: &RecordedUnit, id: &str) -> Option<Entry> {
    let unit = &recorded.unit;
    let (before, after) = shard_change(recorded, id)?;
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
    Some(Entry {
        revision: unit.position.revision.0,
        action: unit.action.clone(),
        actor: unit.origin.actor.clone(),
        reason: unit.origin.reason.clone(),
        ticket: unit.origin.ticket.clone(),
        at: Some(convert::time(unit.stamp.wall_ms)),
        previous_owner: owner.map(ToString::to_string).unwrap_or_default(),
        shard: after.map(convert::shard),
        operation: operation.unwrap_or_default(),
        asked_by: String::new(),
        plan: String::new(),
        why: String::new(),
    })
}

fn shard(record: Option<&Record>) -> Option<&Shard> {
    match record {
        Some(Record::Shard(shard)) => Some(shard),
        _ => None,
    }
}
