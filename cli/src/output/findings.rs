//! The findings of the mesh or of one service.

use std::collections::BTreeSet;

use proto::v1::{Alarm, status::Finding};

use super::{
    DisplayOptions, format_count, style,
    table::{self, Text},
};

/// The number of findings that fit on a screen beside the rest of the status.
const SHOWN_MAX: usize = 5;
/// The number of findings that a headline names.
const HEADLINE_MAX: usize = 2;

/// Returns the summaries of the first findings on one line, and the number of the others.
pub fn headline<'a>(findings: impl Iterator<Item = &'a Finding>) -> String {
    let summaries = Vec::from_iter(findings.map(|found| found.summary.as_str()));
    let (named, others) = summaries.split_at(summaries.len().min(HEADLINE_MAX));

    let named = super::sanitize(&named.join("; ")).into_owned();
    if others.is_empty() {
        return named;
    }
    format!("{named}; and more")
}

/// Lists the worst findings, or all in the format `wide`. The table of alarms has the details of those.
///
/// `omitted` is the number of findings that the node has left out.
pub fn render(findings: &[Finding], omitted: u32, alarms: &[Alarm], display: DisplayOptions) -> String {
    let (shown, hidden) = select(findings, display);

    let mut lines = Vec::new();
    for found in shown {
        let (label, colour) = match found.severity.as_str() {
            "critical" => ("critical", style::RED),
            "warning" => ("warning", style::YELLOW),
            _ => ("notice", style::YELLOW),
        };
        lines.push((label, Text::new(&found.summary).styled(colour)));
        if !found.detail.is_empty() && alarms.iter().all(|alarm| alarm.name != found.name) {
            lines.push(("  detail", Text::new(&found.detail)));
        }
        if !found.hint.is_empty() {
            lines.push(("  next", Text::new(&found.hint)));
        }
        if let Some(topic) = topic_of(found) {
            lines.push(("  manual", format!("mesh manual {topic}").into()));
        }
    }

    if !hidden.is_empty() {
        lines.push(("more", describe_hidden(&hidden).into()));
    }
    if omitted > 0 {
        let number = format_count(omitted.into(), "further finding");
        let text = format!("the node has left out {number}; `mesh services get SERVICE` has all of one service");
        lines.push(("more", text.into()));
    }
    table::fields(&lines, display)
}

/// Returns a finding's cause, or else its name. People paste it into a shell, so it must be one plain word.
fn topic_of(found: &Finding) -> Option<&str> {
    let topic = [&found.cause, &found.name].into_iter().find(|word| !word.is_empty())?;
    let is_plain = topic.chars().all(|c| c.is_ascii_alphanumeric() || c == '_');
    is_plain.then_some(topic)
}

/// Splits the findings into the shown and the hidden ones.
///
/// If they are too many, it shows only the first of each name, so that one widespread problem hides no other.
fn select(findings: &[Finding], display: DisplayOptions) -> (Vec<&Finding>, Vec<&Finding>) {
    if display.wide || findings.len() <= SHOWN_MAX {
        return (findings.iter().collect(), Vec::new());
    }
    let mut names = BTreeSet::new();
    findings
        .iter()
        .partition(|found| names.len() < SHOWN_MAX && names.insert(&found.name))
}

/// Returns ``12 critical findings, 1 notice; add `-o wide` to list them``.
fn describe_hidden(hidden: &[&Finding]) -> String {
    let nouns = [
        ("critical", "critical finding"),
        ("warning", "warning"),
        ("notice", "notice"),
    ];
    let counts = nouns.into_iter().filter_map(|(severity, noun)| {
        let number = hidden.iter().filter(|found| found.severity == severity).count();
        (number > 0).then(|| format_count(number as u64, noun))
    });
    format!("{}; add `-o wide` to list them", Vec::from_iter(counts).join(", "))
}
