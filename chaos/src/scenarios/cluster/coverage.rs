//! Coverage checks. A run without effective faults or without enough operations proves nothing, and fails.

use std::{collections::BTreeMap, time::Duration};

use super::{invariants::Findings, schedule::Kind};
use crate::world::history::{Operation, Record};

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

/// The coverage of one run.
#[derive(Debug, Clone, Default)]
pub struct Coverage {
    /// Acknowledged operations that overlapped no fault.
    pub outside_faults: usize,
    /// Acknowledged operations.
    pub acknowledged: usize,
    /// All operations.
    pub operations: usize,
    /// Number of terms with a leader.
    pub terms: usize,
    /// Number of times that each kind of fault fired.
    pub fired: BTreeMap<&'static str, u64>,
    /// The coverage requirements that were not met.
    pub gaps: Vec<String>,
}

impl Coverage {
    /// Measures the coverage of a run.
    #[must_use]
    pub fn of(record: &Record, faults: &[InjectedFault], findings: &[(&'static str, Findings)]) -> Self {
        let operations = &record.operations;
        let acknowledged = |operation: &&Operation| operation.outcome.is_acknowledged();
        let outside_faults = |operation: &&Operation| {
            !faults
                .iter()
                .any(|fault| operation.began < fault.to && operation.ended > fault.from)
        };
        let mut coverage = Self {
            outside_faults: operations.iter().filter(acknowledged).filter(outside_faults).count(),
            acknowledged: operations.iter().filter(acknowledged).count(),
            operations: operations.len(),
            terms: record.leaders.len(),
            ..Self::default()
        };
        if coverage.terms < TERMS_MIN {
            coverage.gaps.push(format!(
                "leadership was won {} times, {TERMS_MIN} are needed",
                coverage.terms
            ));
        }
        for fault in faults {
            if fault.fired {
                *coverage.fired.entry(fault.kind.name()).or_default() += 1;
                if let Some(concurrent) = fault.kind.concurrent_fault() {
                    *coverage.fired.entry(concurrent.name()).or_default() += 1;
                }
            } else {
                coverage
                    .gaps
                    .push(format!("a fault did not fire: {} ({})", fault.kind, fault.effect));
            }
        }
        if coverage.outside_faults < OUTSIDE_FAULTS_MIN {
            let gap = format!(
                "{} operations were acknowledged outside faults, {OUTSIDE_FAULTS_MIN} are needed",
                coverage.outside_faults
            );
            coverage.gaps.push(gap);
        }
        if coverage.acknowledged < ACKNOWLEDGED_MIN {
            let gap = format!(
                "{} operations were acknowledged, {ACKNOWLEDGED_MIN} are needed",
                coverage.acknowledged
            );
            coverage.gaps.push(gap);
        }
        for (invariant, findings) in findings {
            if findings.checked == 0 {
                coverage
                    .gaps
                    .push(format!("invariant {invariant} had nothing to check"));
            }
        }
        coverage
    }
    /// Counts a background fault, which is not on the schedule.
    pub fn count_background(&mut self, name: &'static str, fired: u64) {
        self.fired.insert(name, fired);
        if fired == 0 {
            self.gaps.push(format!("a fault did not fire: {name}"));
        }
    }
}
