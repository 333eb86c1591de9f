//! Coverage checks. A run without effective faults or without enough operations proves nothing, and fails.

use std::{fmt, time::Duration};

use super::schedule::Kind;
use crate::world::{
    history::{Operation, Record},
    outcome::shortfalls,
};

/// Minimum number of operations acknowledged outside faults.
pub const OUTSIDE_FAULTS_MIN: usize = 100;
/// Minimum total number of acknowledged operations.
pub const ACKNOWLEDGED_MIN: usize = 300;

/// Minimum number of terms with a leader.
pub const TERMS_MIN: usize = 2;

/// The record of one injected fault.
#[derive(Debug, Clone)]
pub struct InjectedFault {
    /// The scheduled kind.
    pub kind: Kind,
    /// Start time.
    pub from: Duration,
    /// Time at which it was healed.
    pub to: Duration,
    /// A description of its effect.
    pub effect: String,
    /// True if it had an effect.
    pub fired: bool,
}

impl fmt::Display for InjectedFault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let fired = if self.fired { "fired" } else { "DID NOT FIRE" };
        let (from, to) = (self.from.as_secs_f64(), self.to.as_secs_f64());
        write!(
            f,
            "fault {from:7.3}s to {to:7.3}s {fired}: {} ({})",
            self.kind, self.effect
        )
    }
}

/// Returns a line that counts the work of a run, and the requirements that it did not meet.
pub fn measure(record: &Record, faults: &[InjectedFault]) -> (String, Vec<String>) {
    let acknowledged = record
        .operations
        .iter()
        .filter(|operation| operation.outcome.is_acknowledged());
    let is_calm = |operation: &&Operation| {
        !faults
            .iter()
            .any(|fault| operation.began < fault.to && operation.ended > fault.from)
    };
    let counts = [
        (
            acknowledged.clone().count(),
            ACKNOWLEDGED_MIN,
            "operations acknowledged",
        ),
        (
            acknowledged.filter(is_calm).count(),
            OUTSIDE_FAULTS_MIN,
            "acknowledged outside faults",
        ),
        (record.leaders.len(), TERMS_MIN, "terms with a leader"),
    ];
    let misfires = faults.iter().filter(|fault| !fault.fired).map(InjectedFault::to_string);
    let summary = counts.map(|(count, _, subject)| format!("{count} {subject}"));
    (summary.join(", "), misfires.chain(shortfalls(&counts)).collect())
}
