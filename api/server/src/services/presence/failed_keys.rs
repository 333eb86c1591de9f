//! The failed keys that a heartbeat names.

use std::sync::Arc;

use proto::v1;
use statemachine::{
    presence::{KEY_FAILURES_MAX, KeyFailure},
    record::parse_hash,
};

use super::failures::printable;
use crate::wire::convert;

const LINES_MAX: usize = 5;

/// Drops invalid and surplus entries instead of refusing them: a failed key must not cost the peer its lease.
pub(super) fn parse(failures: &[v1::KeyFailure]) -> Vec<Arc<KeyFailure>> {
    let valid = failures.iter().filter_map(parse_one);
    valid.take(KEY_FAILURES_MAX).map(Arc::new).collect()
}

fn parse_one(failure: &v1::KeyFailure) -> Option<KeyFailure> {
    let age = convert::checked_duration(failure.age?)?;
    let surplus = failure.last_lines.len().saturating_sub(LINES_MAX);
    let last_lines = failure.last_lines.iter().skip(surplus);
    Some(KeyFailure {
        key: printable(&failure.key),
        hash: parse_hash(&failure.key_hash)?,
        age_ms: u64::try_from(age.as_millis()).ok()?,
        reason: printable(&failure.reason),
        exit_code: failure.exit_code,
        last_lines: last_lines.map(|line| printable(line)).collect(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn invalid_and_surplus_entries_are_dropped_and_texts_are_cut() {
        let valid = v1::KeyFailure {
            key_hash: "00000000000000ff".to_owned(),
            age: Some(convert::duration(5)),
            reason: "r".repeat(1_000),
            last_lines: (1..=7).map(|line| format!("\u{1b}[2J{line}")).collect(),
            ..v1::KeyFailure::default()
        };
        let mut failures = vec![v1::KeyFailure::default()];
        failures.resize(100, valid);

        let parsed = parse(&failures);
        assert_eq!(parsed.len(), KEY_FAILURES_MAX);
        assert_eq!((parsed[0].hash, parsed[0].reason.len()), (255, 200));
        assert_eq!(parsed[0].last_lines, [" [2J3", " [2J4", " [2J5", " [2J6", " [2J7"]);
    }
}
