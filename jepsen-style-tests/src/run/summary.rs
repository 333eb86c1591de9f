//! The verdict of a run as text.

use crate::record::{Record, Span};

/// Returns one line for each skip, check and finding, and the verdict.
pub fn summary(record: &Record) -> String {
    let skipped = record.skipped.iter();
    let mut lines = Vec::from_iter(skipped.map(|skip| ("skipped", format!("{}: {}", skip.name, skip.reason))));
    lines.extend(record.checked.iter().map(|text| ("checked", text.clone())));
    lines.extend(record.missing.iter().map(|text| ("MISSING", text.clone())));
    lines.extend(record.violations.iter().map(|found| ("VIOLATION", found.to_string())));
    lines.extend(record.error.iter().map(|text| ("ERROR", text.clone())));
    lines.push(("verdict", if record.passed() { "good" } else { "BAD" }.to_owned()));
    lines.iter().map(|(label, text)| line(label, text) + "\n").collect()
}

/// Returns the line for a fault that has ended.
pub(crate) fn fault(span: &Span) -> String {
    let (from_s, until_s) = (span.from_us / 1_000_000, span.until_us / 1_000_000);
    let text = format!("{from_s}-{until_s} s, {} of {}: {}", span.lane, span.label, span.detail);
    line("fault", &text)
}

fn line(label: &str, text: &str) -> String {
    format!("{label:<12}{text}")
}
