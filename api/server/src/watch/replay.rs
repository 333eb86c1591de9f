//! What happened before a watch, from history.

use std::{collections::VecDeque, sync::Arc};

use proto::codes::Code;
use raft::View;
use statemachine::{Position, Revision};

use super::{feed::Feed, frames::Event, hub::Hub};
use crate::{
    Error,
    core::Core,
    read::{
        cursor,
        history::{self, ChainedUnits, ReadCancellation},
    },
};

/// How many revisions are taken from the store at once.
const CHUNK: u64 = 256;
/// How many revisions one read looks at, where the watch selects nothing of them.
const LOOKED_AT_MAX: u64 = 4096;
/// How many bytes of messages one read brings, about.
const BYTES_MAX: usize = 512 * 1024;

/// A batch of events read from history.
pub(crate) struct HistoryBatch {
    pub(crate) events: VecDeque<Arc<Event>>,
    /// Everything that the watch selects up to here is in `events`.
    pub(crate) upto: Position,
}

/// What comes after a position, or as much of it as is good at once: nothing where there is nothing yet.
///
/// # Errors
/// `compacted` and `diverged`: it cannot be gone on from there. Or history cannot be read.
pub(crate) async fn past(
    core: Arc<Core>,
    hub: Arc<Hub>,
    feed: Arc<Feed>,
    at: Position,
    request_id: String,
) -> Result<HistoryBatch, Error> {
    let limit = usize::try_from(CHUNK).unwrap_or(usize::MAX);
    if let Some(units) = hub.recent(at, limit) {
        return Ok(selected(&feed, at, units, &core.handle.view()));
    }
    let view = core.handle.view();
    let deadline = tokio::time::Instant::now() + std::time::Duration::from_millis(core.config.deadlines.request_max_ms);
    let read = move |cancellation: &ReadCancellation| {
        check(at, &view)?;
        let mut past = HistoryBatch {
            events: VecDeque::new(),
            upto: at,
        };
        let (mut bytes, mut looked_at) = (0, 0);
        while bytes < BYTES_MAX && looked_at < LOOKED_AT_MAX && !cancellation.is_over() {
            let units = read(&view, past.upto.revision)?;
            if units.is_empty() {
                break;
            }
            looked_at += CHUNK;
            let more = selected(&feed, past.upto, units, &view);
            bytes += more.events.iter().map(|event| event.cost()).sum::<usize>();
            past.events.extend(more.events);
            past.upto = more.upto;
        }
        Ok(past)
    };
    core.history.read(&request_id, deadline, read).await
}

/// Whether a watch can go on from a position in a view.
///
/// # Errors
/// `diverged`, `future` or `compacted`, which names the oldest position that can be gone on from.
pub(crate) fn check(at: Position, view: &View) -> Result<(), Error> {
    let anew = "begin anew with a snapshot; what happened in between cannot be told";
    // Before the first revision there is no timeline.
    if at.revision > Revision(0) {
        cursor::check_replicated(at, view.state())?;
        cursor::on_line(at, &view.state().mesh).map_err(|error| match error.code() {
            Code::Diverged => error.hint(anew),
            _ => error,
        })?;
    }
    let oldest = view.oldest();
    if at.revision.next() < oldest {
        return Err(cursor::compacted(at.revision, oldest).hint(anew));
    }
    Ok(())
}

/// The next revisions after one, up to the view's head.
///
/// # Errors
/// `compacted`, or history cannot be read.
pub(crate) fn read(view: &View, after: Revision) -> Result<ChainedUnits, Error> {
    let first = after.next();
    let last = Revision(after.0.saturating_add(CHUNK)).min(view.position().revision);
    if first > last {
        return Ok(ChainedUnits::new());
    }
    history::chained(view, first, last)
}

fn selected(feed: &Feed, after: Position, units: ChainedUnits, view: &View) -> HistoryBatch {
    let upto = units.last().map_or(after, |(recorded, _)| recorded.unit.position);
    let events = units
        .iter()
        .filter_map(|(recorded, previous)| feed.subject.event(recorded, *previous, &feed.mesh, &view.state().mesh))
        .map(Arc::new)
        .collect();
    HistoryBatch { events, upto }
}
