//! The change history of a shard.

use std::sync::Arc;

use proto::v1::{self, list_shard_history_response::Entry};
use raft::View;
use statemachine::{
    OperationId, RecordedUnit, Revision,
    record::{Kind, MoveCause, Plan, ShardId},
};
use tonic::Response;

use super::{missing_shard_error, shard_id};
use crate::{
    Error,
    read::{cursor::Filter, history::ReadCancellation, paging::Page},
    services::{
        Api, ServiceRequest,
        attribution::{advanced_plan, attribute_to_operation, attribute_to_plan, entry, shard_change},
        why,
    },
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
            let (mut entries, mut reader) = (Vec::new(), why::Reader::new(&view, cancellation));
            for revision in view.changes_before(Kind::Shard, &id, below, max)? {
                if cancellation.is_cancelled() {
                    return Err(crate::read::history::deadline_error());
                }
                let Some(recorded) = view.unit(revision)? else { continue };
                let Some((before, _)) = shard_change(&recorded, &id) else {
                    continue;
                };
                let mut entry = entry(&recorded, &id);
                if let Some(before) = before {
                    entry.previous_serving = why::serving_before(&mut reader, before, &recorded.unit)?;
                }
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
            let id = entry.operation.parse::<OperationId>().ok();
            if let Some(operation) = id.and_then(|id| mesh.operation(&id)) {
                attribute_to_operation(entry, operation);
            }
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
