//! Checks that responses are recent enough, using the revisions that they carry.
//!
//! This complements the search in [`crate::register`]. It needs no search, so it has no size limit, and it compares
//! across registers. An operation that starts after a response must see at least that response's revision. A write must
//! get a later one.

use crate::{
    history::{Call, End, Operation},
    record::Violation,
};

/// Returns the violations, each with the stale operation and the earlier one that proves it.
pub fn check(operations: &[Operation]) -> Vec<Violation> {
    let mut violations = Vec::new();
    let done = |operation: &Operation| match &operation.ended {
        Some((line, End::Ok { changed, shown, .. })) => Some((*line, *changed, *shown)),
        Some((_, End::Fail { .. } | End::Info { .. })) | None => None,
    };
    // For each line of the history, the newest revision that any response had shown by then.
    let mut known: Vec<(usize, u64, &Operation)> = operations
        .iter()
        .filter_map(|operation| {
            let (line, changed, shown) = done(operation)?;
            Some((line, shown.unwrap_or(changed).max(changed), operation))
        })
        .collect();
    known.sort_unstable_by_key(|(line, ..)| *line);
    let mut newest: Vec<(usize, u64, &Operation)> = Vec::with_capacity(known.len());
    for (line, revision, operation) in known {
        newest.push(match newest.last() {
            Some((_, before, earlier)) if *before >= revision => (line, *before, *earlier),
            Some(_) | None => (line, revision, operation),
        });
    }
    for operation in operations {
        let Some((_, changed, shown)) = done(operation) else {
            continue;
        };
        let place = newest.partition_point(|(line, ..)| *line < operation.began);
        let Some((_, revision, earlier)) = place.checked_sub(1).and_then(|place| newest.get(place)) else {
            continue;
        };
        let stale = match operation.call {
            Call::Read => shown.filter(|shown| shown < revision).map(|shown| ("read", shown)),
            Call::Write { .. } | Call::Cas { .. } => (changed <= *revision).then_some(("wrote", changed)),
        };
        if let Some((verb, at)) = stale {
            let problem = format!(
                "operation {} {verb} at revision {at}, though operation {} had shown {revision} before it began",
                operation.id, earlier.id
            );
            violations.push(Violation {
                history: vec![(*earlier).into(), operation.into()],
                ..Violation::new("recency", problem)
            });
        }
    }
    violations
}

#[cfg(test)]
mod tests {
    use super::*;

    fn operation(id: u64, lines: (usize, usize), call: Call, changed: u64, shown: u64) -> Operation {
        let end = End::Ok {
            value: Some(0),
            changed,
            shown: Some(shown),
            attempts: 1,
        };
        Operation {
            id,
            process: 0,
            node: 1,
            // Different registers: revisions are of the whole mesh.
            key: format!("r-{id}"),
            call,
            began: lines.0,
            ended: Some((lines.1, end)),
            began_us: 0,
            ended_us: None,
        }
    }

    #[test]
    fn increasing_and_concurrent_responses_are_accepted() {
        let fine = [
            operation(0, (0, 3), Call::Write { to: 1 }, 10, 10),
            operation(1, (1, 2), Call::Read, 4, 9),
            operation(2, (4, 5), Call::Read, 4, 10),
            operation(3, (6, 7), Call::Cas { from: 0, to: 2 }, 11, 11),
        ];
        assert!(check(&fine).is_empty());
    }

    #[test]
    fn stale_response_is_detected_across_registers() {
        let stale = [
            operation(0, (0, 1), Call::Write { to: 1 }, 10, 10),
            operation(1, (2, 3), Call::Read, 4, 9),
        ];
        assert_eq!(check(&stale).len(), 1);
        let backwards = [
            operation(0, (0, 1), Call::Read, 4, 10),
            operation(1, (2, 3), Call::Write { to: 1 }, 10, 10),
        ];
        assert_eq!(check(&backwards).len(), 1);
    }
}
