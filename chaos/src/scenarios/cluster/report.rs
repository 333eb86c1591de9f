//! Prints the result of a run.

use std::io::{self, Write};

use super::{
    RunResult,
    invariants::{WriteGap, write_gaps},
};
use crate::world::report::{plant_flag, write_findings, write_log};

impl RunResult {
    /// Writes the results of a run. With `trace`, also writes its whole log.
    ///
    /// # Errors
    /// The output could not be written.
    pub fn write(&self, out: &mut impl Write, trace: bool) -> io::Result<()> {
        let lines = &self.evidence.record.lines;
        let failed = !self.passed() || !self.coverage.gaps.is_empty();
        write_log(out, lines, trace, failed)?;
        let seed = self.options.seed;
        writeln!(
            out,
            "seed {seed}: {:.1} simulated seconds, log {}",
            self.simulated.as_secs_f64(),
            self.hash
        )?;
        for fault in &self.faults {
            let fired = if fault.fired { "fired" } else { "DID NOT FIRE" };
            let (from, to) = (fault.from.as_secs_f64(), fault.to.as_secs_f64());
            writeln!(
                out,
                "  fault {from:7.3}s to {to:7.3}s {fired}: {} ({})",
                fault.kind, fault.effect
            )?;
        }
        let coverage = &self.coverage;
        writeln!(
            out,
            "  {} operations, {} acknowledged, {} of them outside faults",
            coverage.operations, coverage.acknowledged, coverage.outside_faults
        )?;
        let fired: Vec<_> = coverage
            .fired
            .iter()
            .map(|(word, times)| format!("{word} {times}"))
            .collect();
        writeln!(
            out,
            "  leadership was won {} times; fired: {}",
            coverage.terms,
            fired.join(", ")
        )?;
        if let Some(WriteGap { duration: lasts, from }) = write_gaps(&self.evidence).into_iter().max() {
            let (lasts, from) = (lasts.as_secs_f64(), from.as_secs_f64());
            writeln!(
                out,
                "  the longest time without a write while a majority was connected: {lasts:.3}s from {from:.3}s on"
            )?;
        }
        write_findings(out, &self.findings, &coverage.gaps)?;
        if failed {
            writeln!(
                out,
                "replay: cargo run --bin meshkit-chaos -- run --seed {seed}{} --trace",
                plant_flag()
            )?;
        }
        Ok(())
    }
}
