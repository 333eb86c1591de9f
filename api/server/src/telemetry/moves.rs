//! Counts the outcomes of shard moves from applied units, because the state holds only moves in progress.

use std::sync::Arc;

use prometheus_client::metrics::{counter::Counter, family::Family};
use statemachine::{Event, Outcome, RecordedUnit};
use tokio::sync::broadcast::{self, error::RecvError};
use tokio_util::sync::CancellationToken;

use super::metrics::MoveLabels;

/// Reads the broadcast of applied units until the server stops. Units missed by lagging are not counted.
pub(crate) async fn count(
    moves: Family<MoveLabels, Counter>,
    mut units: broadcast::Receiver<Arc<RecordedUnit>>,
    stop: CancellationToken,
) {
    loop {
        let received = tokio::select! {
            received = units.recv() => received,
            () = stop.cancelled() => return,
        };
        match received {
            Ok(recorded) => {
                for end in move_outcomes(&recorded) {
                    moves.get_or_create(&MoveLabels { end }).inc();
                }
            }
            Err(RecvError::Lagged(missed)) => tracing::debug!(missed, "move counter lagged: outcomes may be missing"),
            Err(RecvError::Closed) => return,
        }
    }
}

/// Returns the outcome of each move that a unit ended.
fn move_outcomes(recorded: &RecordedUnit) -> impl Iterator<Item = &'static str> {
    let unit = &recorded.unit;
    let events = match &unit.outcome {
        Outcome::Applied { events, .. } => events.as_slice(),
        Outcome::Rejected(_) | Outcome::Replayed { .. } | Outcome::Staged { .. } => &[],
    };
    let given_up = match unit.action.as_str() {
        "shards.time_out" => "timed_out",
        _ => "cancelled",
    };
    events.iter().filter_map(move |event| match event {
        Event::ShardMoved { .. } => Some("moved"),
        Event::ShardMoveGivenUp { .. } => Some(given_up),
        _ => None,
    })
}
