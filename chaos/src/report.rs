//! A story told to people.

use std::io::{self, Write};

use clap::ValueEnum;

use crate::{
    history::Line,
    invariants::{Findings, Silence, silences},
    run::Story,
};

/// How many of the last lines are shown of a story that went wrong.
const TAIL: usize = 40;

/// Writes what came of a story; with `trace`, all of it.
///
/// # Errors
/// The output could not be written.
pub fn write(out: &mut impl Write, story: &Story, trace: bool) -> io::Result<()> {
    let lines = &story.evidence.record.lines;
    let wrong = !story.held() || !story.coverage.gaps.is_empty();
    write_log(out, lines, trace, wrong)?;
    let seed = story.options.seed;
    writeln!(
        out,
        "seed {seed}: {:.1} simulated seconds, log {}",
        story.simulated.as_secs_f64(),
        story.hash
    )?;
    for fault in &story.faults {
        let fired = if fault.fired { "fired" } else { "DID NOT FIRE" };
        let (from, to) = (fault.from.as_secs_f64(), fault.to.as_secs_f64());
        writeln!(
            out,
            "  fault {from:7.3}s to {to:7.3}s {fired}: {} ({})",
            fault.kind, fault.effect
        )?;
    }
    let coverage = &story.coverage;
    writeln!(
        out,
        "  {} operations, {} acknowledged, {} of them while nothing was wrong",
        coverage.operations, coverage.acknowledged, coverage.calm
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
    if let Some(Silence { lasts, from }) = silences(&story.evidence).into_iter().max() {
        let (lasts, from) = (lasts.as_secs_f64(), from.as_secs_f64());
        writeln!(
            out,
            "  the longest time without a write while a majority was connected: {lasts:.3}s from {from:.3}s on"
        )?;
    }
    write_findings(out, &story.findings, &coverage.gaps)?;
    if wrong {
        writeln!(
            out,
            "replay: cargo run --release --bin meshkit-chaos -- run --seed {seed}{} --trace",
            plant_flag(story.options.plant)
        )?;
    }
    Ok(())
}

/// Writes the whole log if `trace` is set, and otherwise its end if the run failed.
pub(crate) fn write_log(out: &mut impl Write, lines: &[Line], trace: bool, failed: bool) -> io::Result<()> {
    if trace {
        lines.iter().try_for_each(|each| line(out, each))?;
    } else if failed {
        writeln!(out, "the last lines:")?;
        lines
            .iter()
            .skip(lines.len().saturating_sub(TAIL))
            .try_for_each(|each| line(out, each))?;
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

fn line(out: &mut impl Write, line: &Line) -> io::Result<()> {
    writeln!(out, "{:9.3}s {}", line.at.as_secs_f64(), line.text)
}
