//! Prints the outcome of a run.

use std::{
    collections::BTreeMap,
    io::{self, Write},
};

use super::{LeaderFault, Options, Outcome, Step, checks};
use crate::world::report::{plant_flag, write_findings, write_log};

impl Outcome {
    /// Writes the coverage and the verdicts; with `trace`, also every step and failover.
    ///
    /// # Errors
    /// The output could not be written.
    pub fn write(&self, out: &mut impl Write, trace: bool) -> io::Result<()> {
        let Options { seed, shards } = self.options;
        let gaps = self.gaps();
        let failed = !self.passed() || !gaps.is_empty();
        write_log(out, &self.record.lines, trace, failed)?;
        writeln!(
            out,
            "seed {seed}: {:.1} simulated seconds, log {}",
            self.simulated.as_secs_f64(),
            self.record.hash()
        )?;
        let fired = LeaderFault::ALL.map(|fault| {
            let fired = self
                .failovers
                .iter()
                .filter(|failover| failover.fault == fault && failover.fired());
            format!("{} {}", fault.name(), fired.count())
        });
        writeln!(out, "  {} steps; fired: {}", self.steps.len(), fired.join(", "))?;
        let mut counts = BTreeMap::new();
        for transition in self.steps.iter().flat_map(Step::transitions) {
            *counts.entry(transition).or_insert(0) += 1;
        }
        let counts: Vec<_> = counts
            .iter()
            .map(|(transition, count)| format!("{transition} {count}"))
            .collect();
        writeln!(out, "  transitions: {}", counts.join(", "))?;
        if let Some(wait) = checks::waits(&self.steps, self.simulated)
            .iter()
            .map(|(_, wait)| wait)
            .max()
        {
            writeln!(out, "  the longest time from a fault to the plan's next step: {wait:?}")?;
        }
        write_findings(out, &self.findings, &gaps)?;
        if failed {
            let arguments = format!("rebalance --seed {seed} --shards {shards}{}", plant_flag());
            writeln!(out, "replay: cargo run --bin meshkit-chaos -- {arguments} --trace")?;
        }
        Ok(())
    }
}
