//! The invariants that must hold at the end of every run, one per file.
//!
//! An invariant uses only the evidence, and knows nothing of faults or planted bugs. It counts its checks, so that a
//! run in which it checked nothing can fail.

mod acknowledged;
mod audit_chain;
mod backups;
mod digests;
mod exactly_once;
mod floors;
mod leaders;
mod linearizable;
mod liveness;
mod members;
mod positions;
mod rebuild;
mod survivors;

use super::evidence::Evidence;

pub use liveness::{WriteGap, rebuild_timeout, write_gaps, write_timeout};

/// Maximum number of violations that one invariant reports.
const REPORTED_MAX: usize = 10;

/// The result of one invariant.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Findings {
    /// Number of checks made.
    pub checked: usize,
    /// The first violations.
    pub violations: Vec<String>,
    /// Number of further violations.
    pub suppressed: usize,
}

impl Findings {
    /// Counts one check, and records a violation unless `holds`.
    pub(crate) fn check(&mut self, holds: bool, describe: impl FnOnce() -> String) {
        self.checked += 1;
        if holds {
            return;
        }
        if self.violations.len() < REPORTED_MAX {
            self.violations.push(describe());
        } else {
            self.suppressed += 1;
        }
    }
}

/// An invariant's name and check function.
pub type Invariant = (&'static str, fn(&Evidence) -> Findings);

/// All invariants.
pub const ALL: &[Invariant] = &[
    ("acknowledged", acknowledged::check),
    ("audit-chain", audit_chain::check),
    ("backups", backups::check),
    ("digests", digests::check),
    ("exactly-once", exactly_once::check),
    ("floors", floors::check),
    ("leaders", leaders::check),
    ("linearizable", linearizable::check),
    ("liveness", liveness::check),
    ("members", members::check),
    ("positions", positions::check),
    ("rebuild", rebuild::check),
    ("survivors", survivors::check),
];

#[cfg(test)]
mod tests;
