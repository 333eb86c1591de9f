//! The record and the verdict of a run.

use std::{
    collections::BTreeMap,
    io::{self, Write},
    time::Duration,
};

use super::{
    Result, clock,
    findings::Findings,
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
    /// Every invariant held.
    Held = 0,
    /// An invariant was violated.
    Violated = 1,
    /// Every invariant held, but the run tested too little.
    LowCoverage = 3,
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
}

impl Outcome {
    /// Returns true if every invariant held.
    #[must_use]
    pub fn passed(&self) -> bool {
        self.findings.iter().all(|(_, findings)| findings.violations.is_empty())
    }

    /// Returns the run's verdict.
    #[must_use]
    pub fn verdict(&self) -> Verdict {
        if !self.passed() {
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
