//! The record and the verdict of a run.

use std::{
    collections::BTreeMap,
    io::{self, Write},
    time::Duration,
};

use super::{
    Result, clock,
    findings::{Findings, Subject},
    history::Record,
    report::{plant_flag, write_findings, write_log},
    simulation::{Workload, World},
};

/// The record and the verdict of a run.
pub struct Outcome {
    pub(crate) seed: u64,
    /// The command line of the run, without the seed.
    pub(crate) command: String,
    pub(crate) findings: Vec<(&'static str, Findings)>,
    pub(crate) fired: BTreeMap<String, usize>,
    /// The scenario's own reasons why the run covered too little.
    pub(crate) shortfalls: Vec<String>,
    /// Lines that describe the layout and count the work.
    pub(crate) summary: Vec<String>,
    pub(crate) simulated: Duration,
    pub(crate) record: Record,
}

/// The result of a run. Its number is the program's exit code.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Verdict {
    /// Every invariant held, or its violation is tolerated.
    Held = 0,
    /// An invariant was violated.
    Violated = 1,
    /// No violation fails the run, but the run tested too little.
    LowCoverage = 3,
}

/// Decides which violations fail a run.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, clap::Args)]
pub struct Tolerance {
    /// Lists a wrong or vague report of the mesh, such as a late warning, and passes. Only safety then fails a run.
    #[arg(long, global = true)]
    pub tolerate_reports: bool,
}

impl Tolerance {
    /// Returns the flag that gives another run this tolerance, if it needs one.
    #[must_use]
    pub fn flag(self) -> Option<&'static str> {
        self.tolerate_reports.then_some("--tolerate-reports")
    }

    fn accepts(self, findings: &Findings) -> bool {
        findings.violations.is_empty() || (self.tolerate_reports && findings.subject == Subject::Reports)
    }
}

/// Describes each count that is below its minimum.
pub(crate) fn shortfalls(counts: &[(usize, usize, &str)]) -> Vec<String> {
    let low = counts.iter().filter(|(count, min, _)| count < min);
    low.map(|(count, min, subject)| format!("only {count} {subject}, fewer than {min}"))
        .collect()
}

impl<W: Workload> World<W> {
    /// Returns the result of a phase as the findings of an invariant, and logs a failure.
    pub fn verdict<T>(&self, result: &Result<T>) -> Findings {
        let violation = result
            .as_ref()
            .err()
            .map(|error| format!("at {:?}: {error}", clock::now()));
        violation
            .iter()
            .for_each(|text| self.log_line(format!("FAILED {text}")));
        Findings {
            checked: 1,
            violations: violation.into_iter().collect(),
            ..Findings::default()
        }
    }

    /// Judges a report that a script has read. The script goes on, so that a wrong report cannot hide a later violation.
    pub fn check_report(&mut self, is_right: bool, otherwise: &str) {
        let describe = || format!("at {:?}: {otherwise}", clock::now());
        self.reports.check(is_right, describe);
    }

    /// Returns the invariant of [`Self::check_report`], unless the run's scripts have read no report.
    pub fn scripted_reports(&self) -> Option<(&'static str, Findings)> {
        (self.reports.checked > 0).then(|| ("scripted-reports", self.reports.clone()))
    }
}

impl Outcome {
    /// Returns true if every invariant held.
    #[must_use]
    pub fn passed(&self) -> bool {
        self.findings.iter().all(|(_, findings)| findings.violations.is_empty())
    }

    /// Returns the run's verdict.
    #[must_use]
    pub fn verdict(&self, tolerance: Tolerance) -> Verdict {
        if !self.findings.iter().all(|(_, findings)| tolerance.accepts(findings)) {
            Verdict::Violated
        } else if self.gaps().is_empty() {
            Verdict::Held
        } else {
            Verdict::LowCoverage
        }
    }

    /// Returns the faults that did not fire, the invariants that had nothing to check, and other lacks of coverage.
    #[must_use]
    pub fn gaps(&self) -> Vec<String> {
        let misfires = self.fired.iter().filter(|(_, times)| **times == 0);
        let idle = self.findings.iter().filter(|(_, findings)| findings.checked == 0);
        misfires
            .map(|(fault, _)| format!("fault did not fire: {fault}"))
            .chain(idle.map(|(name, _)| format!("invariant {name} had nothing to check")))
            .chain(self.shortfalls.iter().cloned())
            .collect()
    }

    /// Writes the coverage and the verdicts; with `trace`, also every commit and fault.
    ///
    /// # Errors
    /// The output could not be written.
    pub fn write(&self, out: &mut impl Write, trace: bool) -> io::Result<()> {
        let (seed, seconds, gaps) = (self.seed, self.simulated.as_secs_f64(), self.gaps());
        let has_failed = !self.passed() || !gaps.is_empty();
        write_log(out, &self.record.lines, trace, has_failed)?;
        writeln!(
            out,
            "seed {seed}: {seconds:.1} simulated seconds, log {}",
            self.record.hash()
        )?;
        self.summary.iter().try_for_each(|line| writeln!(out, "  {line}"))?;
        if !self.fired.is_empty() {
            let fired: Vec<_> = self
                .fired
                .iter()
                .map(|(fault, times)| format!("{fault} {times}"))
                .collect();
            writeln!(out, "  fired: {}", fired.join(", "))?;
        }
        write_findings(out, &self.findings, &gaps)?;
        if has_failed {
            let command = format!("{}{}", self.command, plant_flag());
            writeln!(
                out,
                "replay: cargo run --bin meshkit-chaos -- {command} --seed {seed} --trace"
            )?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn verdicts(violated: &[Subject], fired: usize) -> [Verdict; 2] {
        let findings = violated.iter().map(|&subject| {
            let mut findings = Findings {
                subject,
                ..Findings::default()
            };
            findings.check(false, String::new);
            ("rule", findings)
        });
        let outcome = Outcome {
            seed: 0,
            command: String::new(),
            findings: findings.collect(),
            fired: [("crash".to_owned(), fired)].into(),
            shortfalls: Vec::new(),
            summary: Vec::new(),
            simulated: Duration::ZERO,
            record: Record::default(),
        };
        [false, true].map(|tolerate_reports| outcome.verdict(Tolerance { tolerate_reports }))
    }

    #[test]
    fn tolerance_covers_wrong_reports_but_neither_safety_nor_a_fault_that_did_not_fire() {
        use Subject::{Reports, Safety};
        use Verdict::{Held, LowCoverage, Violated};

        assert_eq!(verdicts(&[], 1), [Held, Held]);
        assert_eq!(verdicts(&[Reports], 1), [Violated, Held]);
        assert_eq!(verdicts(&[Safety], 1), [Violated, Violated]);
        assert_eq!(verdicts(&[Reports, Safety], 1), [Violated, Violated]);
        assert_eq!(verdicts(&[Reports], 0), [Violated, LowCoverage]);
    }
}
