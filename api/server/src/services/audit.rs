//! `AuditService`

use std::sync::Arc;

use prost::Message;
use proto::v1::{self, audit_service_server::AuditService};
use raft::View;
use statemachine::Revision;
use tonic::{Request, Response, Status};

use super::{Api, ServiceRequest};
use crate::{
    Error,
    call::Call,
    read::{
        cursor::Filter,
        filter::Trail,
        history::{self, ChainedUnits, ReadCancellation},
        paging::{PAGE_BYTES_MAX, Page},
    },
    wire::convert,
};

/// Number of revisions read from the store per batch.
const CHUNK: u64 = 256;
/// Maximum number of revisions scanned per page, which bounds the cost of a filter that matches nothing. Such a page
/// may be short or empty and still have a cursor.
const SCANNED_MAX: u64 = 20_000;

#[tonic::async_trait]
impl AuditService for Api {
    async fn list_audit_records(
        &self,
        request: Request<v1::ListAuditRecordsRequest>,
    ) -> Result<Response<v1::ListAuditRecordsResponse>, Status> {
        self.serve_rpc(request, |rpc| self.list_audit_page(rpc)).await
    }

    async fn list_audit_checkpoints(
        &self,
        request: Request<v1::ListAuditCheckpointsRequest>,
    ) -> Result<Response<v1::ListAuditCheckpointsResponse>, Status> {
        self.serve_rpc(request, |rpc| self.list_checkpoints_page(rpc)).await
    }
}

/// The parameters of a scan for one page of the audit trail.
struct Scan {
    view: View,
    call: Arc<Call>,
    /// The client's request.
    request: v1::ListAuditRecordsRequest,
    trail: Trail,
    /// The range of mesh time in ms: `from_ms` inclusive, `to_ms` exclusive.
    from_ms: Option<u64>,
    to_ms: Option<u64>,
    /// The remaining range of revisions, both ends included.
    first: Revision,
    last: Revision,
    limit: usize,
}

/// A page of the trail.
struct ScanResult {
    items: Vec<v1::AuditRecord>,
    /// The last scanned revision, if more remain.
    more_after: Option<Revision>,
}

impl Api {
    async fn list_audit_page(
        &self,
        rpc: ServiceRequest<v1::ListAuditRecordsRequest>,
    ) -> Result<Response<v1::ListAuditRecordsResponse>, Error> {
        let call = Arc::clone(&rpc.call);
        let view = self.view(&rpc).await?;
        let request = rpc.message;
        self.core.check_may_read_canonical(&call, request.include_canonical)?;
        let filter = filter_of(&request)?.within(&call.reach());
        let page = Page::begin(&self.core.pager, view, request.limit, &request.cursor, filter)?;
        let mesh = &page.view.state().mesh;
        let (epoch, version_vector) = (mesh.epoch(), convert::version_vector(mesh));
        let floor = page.view.oldest().max(Revision(1));
        let requested = Revision(request.after_revision).next();
        if request.after_revision != 0 && requested < floor {
            return Err(raft::Error::Compacted { oldest: floor }.into());
        }
        let mut first = floor.max(requested);
        let mut last = page.revision();
        if let Some(after) = &page.after {
            let after = after
                .parse()
                .map_err(|_| Error::invalid("cursor", "not a position in the audit trail"))?;
            match request.descending {
                true => last = Revision(u64::saturating_sub(after, 1)),
                // Revisions compacted since the previous page cause an error instead of being skipped.
                false if Revision(after).next() < floor => {
                    return Err(raft::Error::Compacted { oldest: floor }.into());
                }
                false => first = first.max(Revision(after).next()),
            }
        }
        let scan = Scan {
            view: page.view.clone(),
            call: Arc::clone(&call),
            trail: Trail {
                actor: request.actor.clone(),
                target: request.target.clone(),
                action: request.action.clone(),
                ticket: request.ticket.clone(),
                outcome: request.outcome(),
            },
            from_ms: timestamp_ms("from", request.from.as_ref())?,
            to_ms: timestamp_ms("to", request.to.as_ref())?,
            request,
            first,
            last,
            limit: page.limit,
        };
        let read = move |cancellation: &ReadCancellation| scan.run(cancellation);
        let read = self.core.history.read(&call.request_id, call.deadline, read);
        let ScanResult { items, more_after } = read.await?;
        let next_cursor = more_after
            .map(|last| page.next_cursor(&self.core.pager, None, last.to_string()))
            .unwrap_or_default();
        let revision = page.revision();
        let response = v1::ListAuditRecordsResponse {
            items,
            next_cursor,
            revision: revision.0,
            epoch: epoch.0,
            version_vector,
        };
        Ok(self.respond_at(revision, response))
    }

    async fn list_checkpoints_page(
        &self,
        rpc: ServiceRequest<v1::ListAuditCheckpointsRequest>,
    ) -> Result<Response<v1::ListAuditCheckpointsResponse>, Error> {
        let v1::ListAuditCheckpointsRequest { limit, cursor } = &rpc.message;
        let view = self.view(&rpc).await?;
        let page = Page::begin(
            &self.core.pager,
            view,
            *limit,
            cursor,
            Filter::new("ListAuditCheckpoints", &[]),
        )?;
        let after = match &page.after {
            None => Revision(0),
            Some(after) => after
                .parse()
                .map_err(|_| Error::invalid("cursor", "not a checkpoint"))?,
        };
        let mesh = page.mesh(&self.core.pager, &rpc.call).await?;
        let remaining = mesh.checkpoints_after(after);
        let records = remaining.map(|checkpoint| convert::checkpoint(&mesh, checkpoint));
        let (items, next_cursor) = page.fill(&self.core.pager, Some(&mesh), records, |last| last.revision.to_string());
        let response = v1::ListAuditCheckpointsResponse {
            items,
            next_cursor,
            revision: page.revision().0,
            epoch: mesh.epoch().0,
            version_vector: convert::version_vector(&mesh),
        };
        Ok(self.respond_at(page.revision(), response))
    }
}

impl Scan {
    /// Reads until the page is full, the range ends, or the scan limit is reached.
    fn run(self, cancellation: &ReadCancellation) -> Result<ScanResult, Error> {
        let mut items = Vec::new();
        let (mut first, mut last) = self.range()?;
        let (mut scanned, mut bytes) = (0, 0);
        let (reach, mesh) = (self.call.reach(), &self.view.state().mesh);
        while first <= last {
            if cancellation.is_cancelled() || scanned >= SCANNED_MAX {
                break;
            }
            let units = self.chunk(first, last)?;
            if units.is_empty() {
                return Err(Error::internal(format!("history has no revision {first}")));
            }
            for (recorded, previous) in units {
                if items.len() == self.limit || bytes >= PAGE_BYTES_MAX {
                    return Ok(ScanResult {
                        items,
                        more_after: Some(self.last_scanned(first, last)),
                    });
                }
                let revision = recorded.unit.position.revision;
                match self.request.descending {
                    true => last = Revision(revision.0.saturating_sub(1)),
                    false => first = revision.next(),
                }
                scanned += 1;
                if let Some(shown) = reach.narrow_unit(mesh, &self.call.principal.subject, &recorded)
                    && self.trail.selects(&shown)
                {
                    let item = convert::audit(&shown, previous, self.request.include_canonical);
                    bytes += item.encoded_len();
                    items.push(item);
                }
            }
        }
        let more_after = (first <= last).then(|| self.last_scanned(first, last));
        Ok(ScanResult { items, more_after })
    }

    /// Narrows the range of revisions to the time range. Mesh time never goes back, so times map to revisions.
    fn range(&self) -> Result<(Revision, Revision), Error> {
        let (mut first, mut last) = (self.first, self.last);
        if let Some(from_ms) = self.from_ms {
            let since = self.view.first_since(from_ms)?;
            // The start time may fall in compacted history, which must not look like an absence of records.
            if since == self.view.oldest() && since > Revision(1) {
                let oldest = self.view.unit(since)?;
                if oldest.is_some_and(|oldest| oldest.unit.stamp.mesh_time_ms > from_ms) {
                    return Err(raft::Error::Compacted { oldest: since }.into());
                }
            }
            first = first.max(since);
        }
        if let Some(to_ms) = self.to_ms {
            last = last.min(Revision(self.view.first_since(to_ms)?.0.saturating_sub(1)));
        }
        Ok((first, last))
    }

    /// Returns the last scanned revision, given the remaining range.
    fn last_scanned(&self, first: Revision, last: Revision) -> Revision {
        match self.request.descending {
            true => last.next(),
            false => Revision(first.0.saturating_sub(1)),
        }
    }

    /// Returns the next revisions in the requested order, each with the chain's hash before it.
    fn chunk(&self, first: Revision, last: Revision) -> Result<ChainedUnits, Error> {
        let (from, to) = match self.request.descending {
            true => (Revision(last.0.saturating_sub(CHUNK - 1)).max(first), last),
            false => (first, Revision(first.0.saturating_add(CHUNK - 1)).min(last)),
        };
        let mut pairs = history::read_chained(&self.view, from, to)?;
        if self.request.descending {
            pairs.reverse();
        }
        Ok(pairs)
    }
}

/// Converts a timestamp to ms since 1970, rounded up.
pub(super) fn timestamp_ms(field: &str, time: Option<&prost_types::Timestamp>) -> Result<Option<u64>, Error> {
    let Some(time) = time else { return Ok(None) };
    let seconds = u64::try_from(time.seconds);
    let nanos = u64::try_from(time.nanos).ok().filter(|nanos| *nanos < 1_000_000_000);
    match (seconds, nanos) {
        (Ok(seconds), Some(nanos)) => Ok(Some(
            seconds.saturating_mul(1000).saturating_add(nanos.div_ceil(1_000_000)),
        )),
        _ => Err(Error::invalid(
            field,
            "expected a time from 1970 on, such as 2026-01-31T12:00:00Z",
        )),
    }
}

/// Returns the filter that the list's cursors are bound to.
fn filter_of(request: &v1::ListAuditRecordsRequest) -> Result<Filter, Error> {
    let text = |ms: Option<u64>| ms.map_or_else(String::new, |ms| ms.to_string());
    Ok(Filter::new(
        "ListAuditRecords",
        &[
            &request.actor,
            &request.target,
            &request.action,
            &request.outcome.to_string(),
            &request.ticket,
            &request.after_revision.to_string(),
            &text(timestamp_ms("from", request.from.as_ref())?),
            &text(timestamp_ms("to", request.to.as_ref())?),
            if request.descending { "descending" } else { "ascending" },
        ],
    ))
}
