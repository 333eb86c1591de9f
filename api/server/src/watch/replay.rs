//! Replays past revisions from history for a watch.

use std::{collections::VecDeque, sync::Arc, time::Duration};

use proto::codes::Code;
use raft::View;
use statemachine::{Hash, Position, RecordedUnit, Revision};
use tokio::time::Instant;

use super::{feed::Feed, frames::Event, hub::Hub};
use crate::{
    Error,
    core::Core,
    read::{
        cursor,
        history::{self, ChainedUnits, ReadCancellation},
    },
};

/// Number of revisions read from the store per batch.
const CHUNK: u64 = 256;
/// Maximum number of revisions scanned per read, which bounds a read that matches nothing.
const SCANNED_MAX: u64 = 4096;
/// Approximate limit on the size of one read's messages, in bytes.
const BYTES_MAX: usize = 512 * 1024;

/// A batch of events read from history.
pub(crate) struct HistoryBatch {
    pub(crate) events: VecDeque<Arc<Event>>,
    /// `events` has every matching message up to this position.
    pub(crate) upto: Position,
}

/// Returns the next batch of events after a position. It is empty if there are none yet.
///
/// # Errors
/// `compacted` or `diverged` if the watch cannot resume from there, or an error in reading history.
pub(crate) async fn next_batch(
    core: Arc<Core>,
    hub: Arc<Hub>,
    feed: Arc<Feed>,
    at: Position,
    request_id: String,
) -> Result<HistoryBatch, Error> {
    let limit = usize::try_from(CHUNK).unwrap_or(usize::MAX);
    let named = hub.feeds.named_after(&feed.filter, at.revision, limit);
    // Taken afterwards, so that it includes the hub's head.
    let view = core.handle.view();
    let deadline = Instant::now() + Duration::from_millis(core.config.deadlines.request_max_ms);
    if let Some((revisions, head)) = named
        && check(at, &view).and_then(|()| check(head, &view)).is_ok()
    {
        let end = (revisions.len() < limit).then_some(head);
        let cached: Option<Vec<_>> = revisions.iter().map(|revision| hub.recent_unit(*revision)).collect();
        if let Some(units) = cached {
            return filter_named(&feed, at, units.into_iter().map(Ok), end, &view);
        }
        let read = move |_: &ReadCancellation| {
            let units = revisions.into_iter().map(|revision| match hub.recent_unit(revision) {
                Some(recorded) => Ok(recorded),
                None => view
                    .unit(revision)?
                    .ok_or_else(|| cursor::compacted_error(at.revision, view.oldest())),
            });
            filter_named(&feed, at, units, end, &view)
        };
        return core.history.read(&request_id, deadline, read).await;
    }
    if let Some(units) = hub.recent(at, limit) {
        return Ok(filter_units(&feed, at, units, &core.handle.view()));
    }
    let read = move |cancellation: &ReadCancellation| {
        check(at, &view)?;
        let mut batch = HistoryBatch {
            events: VecDeque::new(),
            upto: at,
        };
        let (mut bytes, mut scanned) = (0, 0);
        while bytes < BYTES_MAX && scanned < SCANNED_MAX && !cancellation.is_cancelled() {
            let units = read(&view, batch.upto.revision)?;
            if units.is_empty() {
                break;
            }
            scanned += CHUNK;
            let more = filter_units(&feed, batch.upto, units, &view);
            bytes += more.events.iter().map(|event| event.cost()).sum::<usize>();
            batch.events.extend(more.events);
            batch.upto = more.upto;
        }
        Ok(batch)
    };
    core.history.read(&request_id, deadline, read).await
}

/// Checks that a watch can resume from a position in a view.
///
/// # Errors
/// `diverged`, `future`, or `compacted` with the oldest available revision.
pub(crate) fn check(at: Position, view: &View) -> Result<(), Error> {
    let hint = "start again with a snapshot; the changes in between are not available";
    // Before the first revision there is no timeline.
    if at.revision > Revision(0) {
        cursor::check_replicated(at, view.state())?;
        cursor::check_on_history(at, &view.state().mesh).map_err(|error| match error.code() {
            Code::Diverged => error.hint(hint),
            _ => error,
        })?;
    }
    let oldest = view.oldest();
    if at.revision.next() < oldest {
        return Err(cursor::compacted_error(at.revision, oldest).hint(hint));
    }
    Ok(())
}

/// Reads the next chunk of revisions after `after`, up to the view's head.
///
/// # Errors
/// `compacted`, or history cannot be read.
pub(crate) fn read(view: &View, after: Revision) -> Result<ChainedUnits, Error> {
    let first = after.next();
    let last = Revision(after.0.saturating_add(CHUNK)).min(view.position().revision);
    if first > last {
        return Ok(ChainedUnits::new());
    }
    history::read_chained(view, first, last)
}

/// Filters the revisions that the journal names for a feed. `end` is the hub's head, if they are all up to it.
fn filter_named(
    feed: &Feed,
    after: Position,
    units: impl Iterator<Item = Result<Arc<RecordedUnit>, Error>>,
    end: Option<Position>,
    view: &View,
) -> Result<HistoryBatch, Error> {
    let (mut events, mut upto, mut bytes) = (VecDeque::new(), after, 0);
    for recorded in units {
        if bytes >= BYTES_MAX {
            return Ok(HistoryBatch { events, upto });
        }
        let recorded = recorded?;
        // Only the audit trail shows the chain's hash, and it has no journal.
        if let Some(event) = feed
            .filter
            .event(&recorded, Hash::default(), &feed.mesh, &view.state().mesh)
        {
            bytes += event.cost();
            events.push_back(Arc::new(event));
        }
        upto = recorded.unit.position;
    }
    let upto = end.unwrap_or(upto);
    Ok(HistoryBatch { events, upto })
}

fn filter_units(feed: &Feed, after: Position, units: ChainedUnits, view: &View) -> HistoryBatch {
    let upto = units.last().map_or(after, |(recorded, _)| recorded.unit.position);
    let events = units
        .iter()
        .filter_map(|(recorded, previous)| feed.filter.event(recorded, *previous, &feed.mesh, &view.state().mesh))
        .map(Arc::new)
        .collect();
    HistoryBatch { events, upto }
}
