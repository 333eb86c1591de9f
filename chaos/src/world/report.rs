//! The parts that the reports of all kinds of run share.

use std::io::{self, Write};

use clap::ValueEnum;

use super::{findings::Findings, history::Line};

/// Number of final log lines shown for a failed run.
const TAIL_LINES: usize = 40;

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

/// Returns the invariants that a report of [`write_findings`] shows as violated.
pub(crate) fn violated_invariants(report: &str) -> Vec<String> {
    let name = |line: &str| {
        Some(
            line.strip_prefix("  invariant ")?
                .split_once(": VIOLATED")?
                .0
                .to_owned(),
        )
    };
    report.lines().filter_map(name).collect()
}

/// Returns the flag that plants this thread's bug, after a space; empty without a bug.
#[must_use]
pub fn plant_flag() -> String {
    chaos_plants::active().map_or_else(String::new, |name| format!(" --plant {name}"))
}

/// Returns ` --name value`, or nothing without a value.
pub(crate) fn flag(name: &str, value: Option<impl ValueEnum>) -> String {
    let value = value.and_then(|value| value.to_possible_value());
    value.map_or_else(String::new, |value| format!(" --{name} {}", value.get_name()))
}

fn write_line(out: &mut impl Write, line: &Line) -> io::Result<()> {
    writeln!(out, "{:9.3}s {}", line.at.as_secs_f64(), line.text)
}
