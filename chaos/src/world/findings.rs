//! The result of an invariant.

use fleet::ownership::Observations;

/// Maximum number of violations that one invariant reports.
const REPORTED_MAX: usize = 10;

/// The subject of an invariant.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Subject {
    /// The behaviour of the mesh: one owner, rising tokens, no lost write, and recovery. A violation fails every run.
    #[default]
    Safety,
    /// The answers to an operator, as of `mesh status` and `mesh why`. A run may tolerate a violation.
    Reports,
}

/// The result of one invariant.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Findings {
    /// The subject of the invariant.
    pub subject: Subject,
    /// Number of checks made.
    pub checked: usize,
    /// The first violations.
    pub violations: Vec<String>,
    /// Number of further violations.
    pub suppressed: usize,
}

impl Findings {
    /// Returns the empty result of an invariant about reports.
    pub(crate) fn of_reports() -> Self {
        Self {
            subject: Subject::Reports,
            ..Self::default()
        }
    }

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

/// No two peers serve a shard at once, each new owner has a greater token, and no shard stays unserved.
pub(crate) fn one_owner(seen: &Observations) -> Findings {
    let count = |number| usize::try_from(number).unwrap_or(usize::MAX);
    Findings {
        subject: Subject::Safety,
        checked: count(seen.starts),
        violations: seen.told.iter().map(|violation| format!("{violation:?}")).collect(),
        suppressed: count(seen.violations).saturating_sub(seen.told.len()),
    }
}
