//! The record of a live run: everything that its report shows.
//!
//! The runner and each workload add their parts. All times are microseconds on the clock of the run's
//! [`Recorder`](crate::history::Recorder).

use std::fmt;

use crate::history::{Call, End, Operation};

/// The record of one run.
#[derive(Debug, Clone, Default)]
pub struct Record {
    /// The name of the run.
    pub title: String,
    /// Its parameters, such as `("seed", "7")`.
    pub settings: Vec<(String, String)>,
    /// The faults, from injection to healing. The lane is the nemesis, and the label is its target.
    pub faults: Vec<Span>,
    /// The observed leaders. The lane is the node, and the label is its term.
    pub leaders: Vec<Span>,
    /// The observed owners. The lane is the key, the label is the member, and the detail has the token.
    pub owners: Vec<Span>,
    /// Every request of the workloads.
    pub requests: Vec<Request>,
    /// The nemeses that could not run.
    pub skipped: Vec<SkippedNemesis>,
    /// Descriptions of the checks that were made.
    pub checked: Vec<String>,
    /// The unmet coverage requirements. The run counts only if there are none.
    pub missing: Vec<String>,
    /// The violations found.
    pub violations: Vec<Violation>,
    /// True if a wrong or vague report is only listed, so that only safety fails the run.
    pub tolerates_reports: bool,
    /// The error that ended the run early.
    pub error: Option<String>,
}

impl Record {
    /// Returns true if the run was completed, counts, and found no violation that fails it.
    pub fn passed(&self) -> bool {
        self.failures() == 0 && self.missing.is_empty() && self.error.is_none()
    }

    /// Returns the number of violations that fail the run.
    pub fn failures(&self) -> usize {
        self.violations.iter().filter(|found| !self.tolerates(found)).count()
    }

    /// Returns true if the run may pass with this violation.
    pub fn tolerates(&self, violation: &Violation) -> bool {
        self.tolerates_reports && violation.subject == Subject::Reports
    }
}

/// An interval on a timeline. It is an instant if both times are equal.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Span {
    /// The name of its row.
    pub lane: String,
    /// The start.
    pub from_us: u64,
    /// The end.
    pub until_us: u64,
    /// A few words, which are printed on the bar.
    pub label: String,
    /// Further text. It may be empty.
    pub detail: String,
}

impl From<&Operation> for Span {
    fn from(operation: &Operation) -> Self {
        let call = match operation.call {
            Call::Read => "read".to_owned(),
            Call::Write { to } => format!("write {to}"),
            Call::Cas { from, to } => format!("cas {from} to {to}"),
        };
        let mut detail = format!(
            "operation {} on {} at node {}",
            operation.id, operation.key, operation.node
        );
        let result = match &operation.ended {
            None => "never ended".to_owned(),
            Some((
                _,
                End::Ok {
                    value, changed, shown, ..
                },
            )) => {
                detail += &format!("; value of revision {changed}");
                if let Some(shown) = shown {
                    detail += &format!(", response at revision {shown}");
                }
                match value {
                    None => "no value".to_owned(),
                    Some(_) if *value == operation.call.written_value() => "ok".to_owned(),
                    Some(value) => value.to_string(),
                }
            }
            Some((_, End::Fail { code, .. })) => format!("failed, {code}"),
            Some((_, End::Info { code, .. })) => format!("unknown, {code}"),
        };
        Self {
            lane: format!("client {}", operation.process),
            from_us: operation.began_us,
            until_us: operation.ended_us.unwrap_or(operation.began_us),
            label: format!("{call}: {result}"),
            detail,
        }
    }
}

/// One request of a workload.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Request {
    /// The kind of request, such as `read`. Each kind has its own plots.
    pub kind: &'static str,
    /// The time at which it was sent.
    pub began_us: u64,
    /// The time at which the client learned the outcome, or gave up.
    pub ended_us: u64,
    /// The outcome.
    pub outcome: Outcome,
}

/// The outcome of a request, as far as availability is concerned.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Outcome {
    /// It was served. That includes a compare-and-set that found another value.
    Served,
    /// It was not served, and had no effect.
    Failed,
    /// It may have taken effect.
    Unknown,
}

impl From<&Operation> for Request {
    fn from(operation: &Operation) -> Self {
        Self {
            kind: match operation.call {
                Call::Read => "read",
                Call::Write { .. } | Call::Cas { .. } => "write",
            },
            began_us: operation.began_us,
            ended_us: operation.ended_us.unwrap_or(operation.began_us),
            outcome: match &operation.ended {
                Some((_, End::Ok { .. })) => Outcome::Served,
                Some((_, End::Fail { code, .. })) if code == "etag_mismatch" => Outcome::Served,
                Some((_, End::Fail { .. })) => Outcome::Failed,
                Some((_, End::Info { .. })) | None => Outcome::Unknown,
            },
        }
    }
}

/// A nemesis that could not run.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SkippedNemesis {
    /// Its name.
    pub name: String,
    /// The missing prerequisite.
    pub reason: String,
    /// True if the run may pass without it. Otherwise the runner also adds it to [`Record::missing`].
    pub allowed: bool,
}

/// The subject of a guarantee.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Subject {
    /// The behaviour of the mesh: one owner, rising tokens, no lost write, and recovery. A violation fails every run.
    Safety,
    /// The answers to an operator, as of `mesh status` and `mesh why`. A run may tolerate a violation.
    Reports,
}

/// A broken guarantee.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Violation {
    /// The subject of the guarantee.
    pub subject: Subject,
    /// The guarantee, such as `linearizability`.
    pub guarantee: String,
    /// One sentence that states the problem.
    pub problem: String,
    /// The smallest history that shows it, in order. The lane is the client or process. It may be empty.
    pub history: Vec<Span>,
}

impl Violation {
    /// Returns a violation of safety, without a history.
    pub fn new(guarantee: &str, problem: impl Into<String>) -> Self {
        Self {
            subject: Subject::Safety,
            guarantee: guarantee.to_owned(),
            problem: problem.into(),
            history: Vec::new(),
        }
    }

    /// Returns the violation that a wrong or vague report is.
    pub fn of_report(guarantee: &str, problem: impl Into<String>) -> Self {
        Self {
            subject: Subject::Reports,
            ..Self::new(guarantee, problem)
        }
    }
}

impl fmt::Display for Violation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.guarantee, self.problem)?;
        for step in &self.history {
            write!(
                f,
                "\n  [{}, {}] us  {}: {}",
                step.from_us, step.until_us, step.lane, step.label
            )?;
            if !step.detail.is_empty() {
                write!(f, " ({})", step.detail)?;
            }
        }
        Ok(())
    }
}
