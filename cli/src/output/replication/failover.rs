//! The findings of a failover's dry run.

use api_input::milliseconds::humanize_durations;
use proto::v1::{
    Preview,
    preview::{Check, check::Verdict},
};

use crate::output::{DisplayOptions, checks::Figures, sanitize, style};

/// Formats the checks, the data loss and the notes, one labelled line each.
pub fn render_checks(preview: &Preview, display: DisplayOptions) -> String {
    let line = |label: &str, paint, text: &str| {
        format!(
            "{}  {text}\n",
            style::paint(display.colour, paint, &format!("{label:<4}"))
        )
    };
    let mut out = String::new();
    for check in preview
        .checks
        .iter()
        .filter(|check| display.wide || !is_trivial_check(check))
    {
        let (label, paint) = match check.verdict() {
            Verdict::Passed => ("ok", style::GREEN),
            Verdict::Failed => ("FAIL", style::RED),
            Verdict::NotMade | Verdict::Unspecified => ("skip", style::YELLOW),
        };
        out.push_str(&line(label, paint, &sanitize(&humanize_durations(&describe(check)))));
    }
    if let Some(loss) = &preview.loss {
        out.push_str(&line("LOSS", style::RED, &sanitize(loss).replace(". ", ".\n      ")));
    }
    for note in &preview.notes {
        out.push_str(&line("note", style::CYAN, &sanitize(note)));
    }
    if !preview.needs_approval.is_empty() {
        let note = format!("it needs approval: {}", preview.needs_approval.replace('_', " "));
        out.push_str(&line("note", style::CYAN, &sanitize(&note)));
    }
    out
}

/// Returns true for a passed check of the request itself, such as "the cluster exists". Only the wide format shows these.
fn is_trivial_check(check: &Check) -> bool {
    let is_readiness = matches!(check.code.as_str(), "cluster_not_ready" | "cluster_lagging");
    check.verdict() == Verdict::Passed && check.detail.is_empty() && !is_readiness
}

fn describe(check: &Check) -> String {
    let (rule, code, passed) = (&check.rule, &check.code, check.verdict() == Verdict::Passed);
    match (check.measured.as_str(), check.limit.as_str(), check.detail.as_str()) {
        ("", _, "") => rule.clone(),
        (measured, limit, "") => format!(
            "{rule}: {}",
            Figures {
                code,
                rule,
                passed,
                measured,
                limit
            }
            .describe()
        ),
        (_, _, detail) if passed => detail.to_owned(),
        (_, _, detail) => format!("{rule}: {detail}"),
    }
}
