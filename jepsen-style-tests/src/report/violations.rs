//! Shows violations, each with its smallest history.

use std::collections::BTreeMap;

use super::{
    chart::{Frame, time_of},
    markup::{clipped, clock, counted, omitted, table, text},
    timeline,
};
use crate::record::{Record, Span, Violation};

/// Maximum number of violations shown for one guarantee. One bug often causes thousands.
const SHOWN_MAX: usize = 3;
/// Maximum number of steps shown for one violation.
const STEPS_MAX: usize = 200;
/// The time that a close-up shows before and after a violation.
const BEFORE_US: u64 = 45_000_000;
const AFTER_US: u64 = 15_000_000;

/// Returns the violations by guarantee. Those with the shortest histories come first.
///
/// The timeline of a long run is too dense to read, so the first violation of each guarantee gets a close-up.
pub(super) fn draw(record: &Record, run: &Frame) -> String {
    let mut guarantees: BTreeMap<&str, Vec<&Violation>> = BTreeMap::new();
    for violation in &record.violations {
        guarantees.entry(&violation.guarantee).or_default().push(violation);
    }
    let mut html = String::new();
    for (guarantee, mut violations) in guarantees {
        violations.sort_by_key(|violation| (violation.history.is_empty(), violation.history.len()));
        html += &format!(
            "<h3>{}: {}</h3>\n",
            text(guarantee),
            counted(violations.len(), "violation")
        );
        for violation in violations.iter().take(SHOWN_MAX) {
            html += &format!(
                "<div class=\"violation\"><p>{}</p>\n{}{}</div>\n",
                text(&violation.problem),
                history(&violation.history),
                last_fault(violation, &record.faults)
            );
        }
        html += &omitted(violations.len(), SHOWN_MAX, "violations");
        if let Some(at_us) = violations.first().and_then(|first| time_of(first))
            && !record.faults.is_empty()
            && run.end_us > 2 * (BEFORE_US + AFTER_US)
        {
            let close_up = Frame::between(record, at_us.saturating_sub(BEFORE_US), at_us.saturating_add(AFTER_US));
            html += &format!("<h3>The minute around {}</h3>\n", clock(at_us, 3));
            html += &timeline::draw(record, &close_up);
        }
    }
    html
}

/// Returns a note on the last fault that began before the violation.
fn last_fault(violation: &Violation, faults: &[Span]) -> String {
    let at_us = time_of(violation);
    let earlier = faults.iter().filter(|fault| Some(fault.from_us) <= at_us);
    earlier
        .max_by_key(|fault| fault.from_us)
        .map_or_else(String::new, |fault| {
            format!(
                "<p class=\"note\">The last fault was {} ({}), from {} to {}.</p>\n",
                clipped(&fault.lane, 80),
                clipped(&fault.label, 200),
                clock(fault.from_us, 3),
                clock(fault.until_us, 3)
            )
        })
}

/// Returns a table of steps. Its bars show the order of all starts and ends, and are not to scale.
fn history(steps: &[Span]) -> String {
    if steps.is_empty() {
        return String::new();
    }
    let shown = steps.iter().take(STEPS_MAX);
    let mut times: Vec<u64> = shown.flat_map(|step| [step.from_us, step.until_us]).collect();
    times.sort_unstable();
    times.dedup();
    let percent = |us: u64| 100.0 * times.partition_point(|time| *time < us) as f64 / (times.len() - 1).max(1) as f64;
    let rows = steps.iter().map(|step| {
        let left = percent(step.from_us);
        let width = (percent(step.until_us) - left).max(0.0);
        [
            clipped(&step.lane, 80),
            format!(
                "<b>{}</b><small>{}</small>",
                clipped(&step.label, 200),
                clipped(&step.detail, 400)
            ),
            clock(step.from_us, 6),
            match step.until_us {
                us if us == step.from_us => String::new(),
                us => clock(us, 6),
            },
            format!("<div class=\"order\"><i style=\"left:{left:.1}%;width:{width:.1}%\"></i></div>"),
        ]
    });
    table(
        ["process", "event", "began", "ended", "order (not to scale)"],
        rows,
        STEPS_MAX,
    )
}
