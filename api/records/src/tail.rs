//! The file form of a cut tail: one `TailEntry` per line, in the contract's JSON.

use proto::{json, v1};
use statemachine::{Outcome, RecordedUnit, UNIT_BYTES_MAX, seed::Tail};

/// The longest line that a reader has to accept, in bytes. Allows for the largest unit in base64.
pub const LINE_BYTES_MAX: usize = 4 * UNIT_BYTES_MAX;

/// Converts one unit of a tail.
#[must_use]
pub fn entry(tail: &Tail, recorded: &RecordedUnit, applied_since: bool) -> v1::TailEntry {
    let unit = &recorded.unit;
    let outcome = match unit.outcome {
        Outcome::Applied { .. } => "applied",
        Outcome::Rejected(_) => "rejected",
        Outcome::Replayed { .. } => "replayed",
        Outcome::Staged { .. } => "staged",
    };
    let idempotency = unit.origin.idempotency.as_ref();
    v1::TailEntry {
        tail: tail.id.to_string(),
        cluster: tail.cluster.to_string(),
        revision: unit.position.revision.0,
        time: Some(crate::time(unit.stamp.wall_ms)),
        actor: unit.origin.actor.clone(),
        action: unit.action.clone(),
        target: unit.target.clone(),
        key: idempotency.map(|used| used.key.clone()).unwrap_or_default(),
        outcome: outcome.to_owned(),
        applied_since,
        unit: recorded.bytes.to_vec(),
        first_revision: tail.first.0,
        last_revision: tail.last.revision.0,
    }
}

/// Returns an entry's line, with its newline.
///
/// # Errors
/// The entry's time is outside the range of JSON timestamps.
pub fn to_line(entry: &v1::TailEntry) -> Result<String, json::Error> {
    Ok(json::to_string(entry)? + "\n")
}

/// Parses one line.
///
/// # Errors
/// The line is not a `TailEntry`. The error names the field.
pub fn from_line(line: &[u8]) -> Result<v1::TailEntry, json::Error> {
    json::from_slice(line)
}
