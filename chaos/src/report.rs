//! The human-readable report of a run.

use std::io::{self, Write};

use clap::ValueEnum;

use crate::{
    history::Line,
    invariants::{Findings, WriteGap, write_gaps},
    run::RunResult,
};

/// Number of final log lines shown for a failed run.
const TAIL_LINES: usize = 40;

/// Writes the results of a run. With `trace`, also writes its whole log.
///
/// # Errors
/// The output could not be written.
pub fn write(out: &mut impl Write, result: &RunResult, trace: bool) -> io::Result<()> {
    let lines = &result.evidence.record.lines;
    let failed = !result.passed() || !result.coverage.gaps.is_empty();
    write_log(out, lines, trace, failed)?;
    let seed = result.options.seed;
    writeln!(
        out,
        "seed {seed}: {:.1} simulated seconds, log {}",
        result.simulated.as_secs_f64(),
        result.hash
    )?;
    for fault in &result.faults {
        let fired = if fault.fired { "fired" } else { "DID NOT FIRE" };
        let (from, to) = (fault.from.as_secs_f64(), fault.to.as_secs_f64());
        writeln!(
            out,
            "  fault {from:7.3}s to {to:7.3}s {fired}: {} ({})",
            fault.kind, fault.effect
        )?;
    }
    let coverage = &result.coverage;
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
    if let Some(WriteGap { duration: lasts, from }) = write_gaps(&result.evidence).into_iter().max() {
        let (lasts, from) = (lasts.as_secs_f64(), from.as_secs_f64());
        writeln!(
            out,
            "  the longest time without a write while a majority was connected: {lasts:.3}s from {from:.3}s on"
        )?;
    }
    write_findings(out, &result.findings, &coverage.gaps)?;
    if failed {
        writeln!(
            out,
            "replay: cargo run --bin meshkit-chaos -- run --seed {seed}{} --trace",
            plant_flag(result.options.plant)
        )?;
    }
    Ok(())
}

/// Writes the whole log if `trace` is set, and otherwise its end if the run failed.
pub(crate) fn write_log(out: &mut impl Write, lines: &[Line], trace: bool, failed: bool) -> io::Result<()> {
    if trace {
        lines.iter().try_for_each(|each| write_line(out, each))?;
    } else if failed {
        writeln!(out, "the last lines:")?;
        lines
            .iter()
            .skip(lines.len().saturating_sub(TAIL_LINES))
            .try_for_each(|each| write_line(out, each))?;
    }
    Ok(())
}

/// Writes each invariant's verdict, and the gaps in coverage.
pub(crate) fn write_findings(out: &mut impl Write, all: &[(&str, Findings)], gaps: &[String]) -> io::Result<()> {
    for (name, findings) in all {
        let found = findings.violations.len() + findings.suppressed;
        let verdict = if found == 0 { "held" } else { "VIOLATED" };
        writeln!(
            out,
            "  invariant {name}: {verdict} ({} checks, {found} violations)",
            findings.checked
        )?;
        findings
            .violations
            .iter()
            .try_for_each(|violation| writeln!(out, "    {violation}"))?;
    }
    gaps.iter().try_for_each(|gap| writeln!(out, "  GAP: {gap}"))
}

/// Returns the flag that plants a bug, after a space; empty without a bug.
pub fn plant_flag(plant: Option<impl ValueEnum>) -> String {
    flag("plant", plant)
}

/// Returns ` --name value`, or nothing without a value.
pub(crate) fn flag(name: &str, value: Option<impl ValueEnum>) -> String {
    let value = value.and_then(|value| value.to_possible_value());
    value.map_or_else(String::new, |value| format!(" --{name} {}", value.get_name()))
}

fn write_line(out: &mut impl Write, line: &Line) -> io::Result<()> {
    writeln!(out, "{:9.3}s {}", line.at.as_secs_f64(), line.text)
}
