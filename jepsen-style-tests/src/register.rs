//! Checks that the history of each register is linearizable.
//!
//! Each register is checked separately. Each value is written only once, so a read identifies the write that it saw. An
//! operation with an unknown outcome may take effect at any time after it began, and a failed one never does. A
//! rejected compare-and-set observed a different value.

mod shrink;

use std::{collections::BTreeMap, time::Duration};

use porcupine_rs::{CheckResult, Model, Operation as Step, check_operations_timeout};

use crate::{
    history::{Call, End, INITIAL, Operation},
    record::{Span, Violation},
};

/// Maximum number of operations per register. A longer history could make the search run for ever, so it counts as a
/// failure.
pub const OPERATIONS_MAX: usize = 200;

/// Timeout for one search. A timeout counts as a failure.
const SEARCH_TIMEOUT: Duration = Duration::from_secs(30);

/// An operation in the register model.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Effect {
    /// A read returned this value, or `None` if the register did not exist.
    Saw(Option<u64>),
    /// The value was set.
    Set(u64),
    /// The value was `from` and became `to`.
    Swapped { from: u64, to: u64 },
    /// The value was observed to differ from this one.
    Differed(u64),
    /// If the value was `from`, it became `to`.
    MaySwap { from: u64, to: u64 },
}

#[derive(Debug, Clone)]
struct Register;

impl Model for Register {
    type State = u64;
    type Op = Effect;
    type Metadata = ();

    fn init() -> u64 {
        INITIAL
    }

    fn step(state: &u64, effect: &Effect) -> (bool, u64) {
        match *effect {
            Effect::Saw(value) => (value == Some(*state), *state),
            Effect::Set(to) => (true, to),
            Effect::Swapped { from, to } => (*state == from, to),
            Effect::Differed(from) => (*state != from, *state),
            Effect::MaySwap { from, to } => (true, if *state == from { to } else { *state }),
        }
    }
}

/// Checks every register of a history, and returns the violations, each with its smallest history.
pub fn check(operations: &[Operation]) -> Vec<Violation> {
    let mut keys: BTreeMap<&str, Vec<&Operation>> = BTreeMap::new();
    for operation in operations {
        keys.entry(&operation.key).or_default().push(operation);
    }
    keys.into_iter()
        .filter_map(|(key, operations)| check_register(key, &operations))
        .collect()
}

fn check_register(key: &str, operations: &[&Operation]) -> Option<Violation> {
    let count = operations.len();
    let (problem, shown) = if count > OPERATIONS_MAX {
        let problem = format!("{count} operations are more than can be checked ({OPERATIONS_MAX})");
        (problem, Vec::new())
    } else {
        match search(operations, SEARCH_TIMEOUT) {
            CheckResult::Ok => return None,
            CheckResult::Unknown => {
                let seconds = SEARCH_TIMEOUT.as_secs();
                let problem = format!("undecided after {seconds} s; that counts as a failure");
                (problem, operations.to_vec())
            }
            CheckResult::Illegal => {
                let shown = shrink::shrink(operations);
                let problem = format!(
                    "no order explains these {} of its {count} operations; the initial value is {INITIAL}",
                    shown.len()
                );
                (problem, shown)
            }
        }
    };
    Some(Violation {
        history: shown.into_iter().map(Span::from).collect(),
        ..Violation::new("linearizability", format!("register {key}: {problem}"))
    })
}

/// Searches for a linearization.
fn search(operations: &[&Operation], timeout: Duration) -> CheckResult {
    let steps: Vec<Step<Register>> = operations.iter().filter_map(|operation| step(operation)).collect();
    check_operations_timeout(&steps, timeout)
}

/// Converts an operation to a model step. Returns `None` if it constrains nothing.
fn step(operation: &Operation) -> Option<Step<Register>> {
    let place = |line: usize| i64::try_from(line).unwrap_or(i64::MAX - 1);
    let (return_time, op) = match &operation.ended {
        Some((line, End::Ok { value, .. })) => (place(*line), success_effect(operation.call, *value)),
        Some((line, End::Fail { code, .. })) => (place(*line), failure_effect(operation.call, code)?),
        Some((_, End::Info { .. })) | None => (i64::MAX, unknown_effect(operation.call)?),
    };
    Some(Step {
        client_id: Some(operation.process),
        call_time: place(operation.began),
        return_time,
        op,
        metadata: None,
    })
}

fn success_effect(call: Call, value: Option<u64>) -> Effect {
    match call {
        Call::Read => Effect::Saw(value),
        // The response must show the value that was written.
        Call::Write { to } | Call::Cas { to, .. } if value != Some(to) => Effect::Saw(None),
        Call::Write { to } => Effect::Set(to),
        Call::Cas { from, to } => Effect::Swapped { from, to },
    }
}

fn failure_effect(call: Call, code: &str) -> Option<Effect> {
    match (call, code) {
        // Registers are created before use and never removed.
        (_, "not_found") => Some(Effect::Saw(None)),
        (Call::Cas { from, .. }, "etag_mismatch") => Some(Effect::Differed(from)),
        (Call::Read | Call::Write { .. } | Call::Cas { .. }, _) => None,
    }
}

fn unknown_effect(call: Call) -> Option<Effect> {
    match call {
        Call::Read => None,
        Call::Write { to } => Some(Effect::Set(to)),
        Call::Cas { from, to } => Some(Effect::MaySwap { from, to }),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Builds an operation. `lines` are its start and end.
    pub(super) fn operation(process: u32, lines: (usize, usize), call: Call, end: End) -> Operation {
        Operation {
            id: u64::from(process),
            process,
            node: 1,
            key: "r".into(),
            call,
            began: lines.0,
            ended: Some((lines.1, end)),
            began_us: lines.0 as u64,
            ended_us: Some(lines.1 as u64),
        }
    }

    pub(super) fn ok(value: u64) -> End {
        End::Ok {
            value: Some(value),
            changed: 1,
            shown: None,
            attempts: 1,
        }
    }

    pub(super) fn fail(code: &str) -> End {
        End::Fail {
            code: code.into(),
            detail: String::new(),
        }
    }

    pub(super) fn info() -> End {
        End::Info {
            code: "unavailable".into(),
            detail: String::new(),
        }
    }

    const READ: Call = Call::Read;
    const W1: Call = Call::Write { to: 1 };
    const W2: Call = Call::Write { to: 2 };

    #[test]
    fn good_histories_are_accepted() {
        let concurrent = [
            operation(1, (0, 5), W1, ok(1)),
            operation(2, (1, 2), READ, ok(0)),
            operation(3, (3, 4), READ, ok(1)),
            operation(2, (6, 9), Call::Cas { from: 1, to: 2 }, ok(2)),
            operation(3, (7, 8), Call::Cas { from: 1, to: 3 }, fail("etag_mismatch")),
        ];
        assert_eq!(check(&concurrent), vec![]);
        // A write with an unknown outcome may take effect late, or never.
        let late = [
            operation(1, (0, 1), W1, info()),
            operation(2, (2, 3), READ, ok(0)),
            operation(2, (4, 5), READ, ok(1)),
        ];
        assert_eq!(check(&late), vec![]);
        let never = [operation(1, (0, 1), W1, info()), operation(2, (2, 3), READ, ok(0))];
        assert_eq!(check(&never), vec![]);
        let in_vain = [
            operation(1, (0, 1), W1, fail("unavailable")),
            operation(2, (2, 3), READ, ok(0)),
        ];
        assert_eq!(check(&in_vain), vec![]);
    }

    #[test]
    fn a_stale_read_is_rejected_with_the_operations_that_show_it() {
        let stale = [
            operation(1, (0, 1), W1, ok(1)),
            operation(1, (2, 3), W2, ok(2)),
            operation(2, (4, 5), READ, ok(1)),
            operation(2, (6, 7), READ, ok(2)),
        ];
        let violations = check(&stale);
        assert_eq!(violations.len(), 1);
        assert_eq!(violations[0].history.len(), 3);
    }

    #[test]
    fn a_lost_write_is_rejected() {
        let lost = [operation(1, (0, 1), W1, ok(1)), operation(2, (2, 3), READ, ok(0))];
        assert_eq!(check(&lost).len(), 1);
        let gone = [
            operation(1, (0, 1), W1, ok(1)),
            operation(2, (2, 3), READ, fail("not_found")),
        ];
        assert_eq!(check(&gone).len(), 1);
    }

    #[test]
    fn a_write_that_failed_must_not_be_seen() {
        let seen = [
            operation(1, (0, 1), W1, fail("unavailable")),
            operation(2, (2, 3), READ, ok(1)),
        ];
        assert_eq!(check(&seen).len(), 1);
        let invented = [operation(2, (2, 3), READ, ok(77))];
        assert_eq!(check(&invented).len(), 1);
    }

    #[test]
    fn an_unknown_write_takes_effect_once_and_stays() {
        let back = [
            operation(1, (0, 1), W1, info()),
            operation(2, (2, 3), READ, ok(1)),
            operation(2, (4, 5), READ, ok(0)),
        ];
        assert_eq!(check(&back).len(), 1);
    }

    #[test]
    fn two_compare_and_sets_from_one_value_cannot_both_be_done() {
        let both = [
            operation(1, (0, 3), Call::Cas { from: 0, to: 1 }, ok(1)),
            operation(2, (1, 2), Call::Cas { from: 0, to: 2 }, ok(2)),
        ];
        assert_eq!(check(&both).len(), 1);
        let refused_for_nothing = [operation(
            1,
            (0, 3),
            Call::Cas { from: 0, to: 1 },
            fail("etag_mismatch"),
        )];
        assert_eq!(check(&refused_for_nothing).len(), 1);
        let other_answer = [operation(1, (0, 3), W1, ok(2))];
        assert_eq!(check(&other_answer).len(), 1);
    }

    #[test]
    fn too_many_operations_on_one_register_are_a_failure() {
        let many: Vec<_> = (0..=OPERATIONS_MAX)
            .map(|n| operation(1, (2 * n, 2 * n + 1), READ, ok(0)))
            .collect();
        assert_eq!(check(&many).len(), 1);
    }
}
