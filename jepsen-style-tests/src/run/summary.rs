//! The verdict of a run as text.

use crate::record::{Record, Span};

/// Returns one line for each skip, check and finding, and the verdict.
pub fn summary(record: &Record) -> String {
    let skipped = record.skipped.iter();
    let mut lines = Vec::from_iter(skipped.map(|skip| ("skipped", format!("{}: {}", skip.name, skip.reason))));
    lines.extend(record.checked.iter().map(|text| ("checked", text.clone())));
    lines.extend(record.missing.iter().map(|text| ("MISSING", text.clone())));
    for found in &record.violations {
        // `./check` copies the lines that begin with `tolerated` into its summary.
        let label = if record.tolerates(found) {
            "tolerated"
        } else {
            "VIOLATION"
        };
        lines.push((label, found.to_string()));
    }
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

#[cfg(test)]
mod tests {
    use super::*;
    use crate::record::Violation;

    #[test]
    fn tolerant_run_lists_a_wrong_report_and_fails_only_for_safety() {
        let mut record = Record {
            violations: vec![Violation::of_report("outage-reported", "late")],
            ..Record::default()
        };
        assert_eq!(summary(&record), "VIOLATION   outage-reported: late\nverdict     BAD\n");

        record.tolerates_reports = true;
        assert_eq!(
            summary(&record),
            "tolerated   outage-reported: late\nverdict     good\n"
        );

        record.violations.push(Violation::new("one owner", "two"));
        assert_eq!(
            summary(&record),
            "tolerated   outage-reported: late\nVIOLATION   one owner: two\nverdict     BAD\n"
        );
    }
}
