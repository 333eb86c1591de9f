//! Shard moves, from a simulation or from a diff between two revisions.

use proto::v1::{DiffShardsResponse, ShardChange, SimulateShardsResponse, simulate_shards_response::Guardrail};

use super::{
    DisplayOptions, Show as _, checks::Figures, distribution, format_count, namespaces::duration, percent, style, table,
};
use crate::weights::Weights;

/// Maximum number of changes in a table. `wide` shows all that the mesh sent.
const CHANGES_MAX: usize = 20;

/// Lays out the result of a simulation.
pub fn render_simulation(response: &SimulateShardsResponse, weights: &Weights, display: DisplayOptions) -> String {
    let mut text = format!(
        "{} of {} would move ({})",
        response.moved,
        format_count(response.shards.into(), "shard"),
        percent(response.moved_permille),
    );
    if response.unavoidable > 0 {
        text.push_str(&format!(
            ", {} of them because their owner cannot keep them",
            response.unavoidable
        ));
    }
    if response.unowned > 0 {
        text.push_str(&format!(
            "; {} would have no owner",
            format_count(response.unowned.into(), "shard")
        ));
    }
    text.push_str(&format!(
        " (simulated at revision {}, nothing was changed)\n",
        response.revision
    ));
    // Without replicas, this is the number of moves again.
    if response.copied > 0 && response.copied != response.moved {
        text.push_str(&format!(
            "peers would take on {} that they do not have yet, as owner or replica\n",
            format_count(response.copied.into(), "shard")
        ));
    }
    if response.rounds > 0 {
        text.push_str(&format!(
            "it would take about {}, in {}; at most {}\n",
            duration(response.estimated.as_ref()),
            format_count(response.rounds.into(), "round"),
            duration(response.at_most.as_ref()),
        ));
    }
    for guardrail in &response.guardrails {
        text.push_str(&guardrail_line(guardrail, display));
    }
    if !response.loads.is_empty() {
        text.push('\n');
        text.push_str(&distribution::render_change(&response.loads, weights, display));
    }
    text + &render_changes(&response.changes, response.truncated, display)
}

fn guardrail_line(guardrail: &Guardrail, display: DisplayOptions) -> String {
    let (word, paint) = match guardrail.passed {
        true => ("passed", style::GREEN),
        false => ("FAILED", style::RED),
    };
    let Guardrail {
        rule,
        passed,
        measured,
        limit,
    } = guardrail;
    let figures = Figures {
        code: rule,
        rule,
        passed: *passed,
        measured,
        limit,
    };
    // Otherwise this figure seems to contradict the share of all moves above it.
    let scope = if rule == "moves_too_many" {
        " (counts only avoidable moves)"
    } else {
        ""
    };
    table::item(word, paint, &format!(" {rule}: {}{scope}", figures.describe()), display)
}

/// Lays out the diff between two revisions.
pub fn render_diff(response: &DiffShardsResponse, display: DisplayOptions) -> String {
    let (from, to) = (response.from_revision, response.to_revision);
    if response.changes.is_empty() {
        return format!("no shard differs between revision {from} and {to}\n");
    }
    let mut text = format!(
        "between revision {from} and {to}: {} of {} went to another owner ({}){}\n\n",
        response.moved,
        format_count(response.shards.into(), "shard"),
        percent(response.moved_permille),
        describe_other_changes(response),
    );
    // Past weights are unknown, so all peers are weighted equally.
    text.push_str(&distribution::render_change(
        &response.loads,
        &Weights::default(),
        display,
    ));
    text + &render_changes(&response.changes, response.truncated, display)
}

/// Describes the changes other than moves: `; 12 are new, 1 is gone`. If the list is truncated, counts only those sent.
fn describe_other_changes(response: &DiffShardsResponse) -> String {
    let (mut new, mut gone, mut token) = (0_u64, 0_u64, 0_u64);
    for change in &response.changes {
        match (change.epoch_before > 0, change.epoch_after > 0) {
            (false, _) => new += 1,
            (true, false) => gone += 1,
            (true, true) if change.owner_before == change.owner_after => token += 1,
            (true, true) => {}
        }
    }
    let least = if response.truncated { "at least " } else { "" };
    let is = |number| if number == 1 { "is" } else { "are" };
    let has = if token == 1 { "has" } else { "have" };
    let parts = [
        (new, format!("{new} {} new", is(new))),
        (gone, format!("{gone} {} gone", is(gone))),
        (token, format!("{token} {has} only a new token")),
    ];
    let parts: Vec<String> = parts
        .into_iter()
        .filter(|(number, _)| *number > 0)
        .map(|(_, part)| format!("{least}{part}"))
        .collect();
    match parts.is_empty() {
        true => String::new(),
        false => format!("; {}", parts.join(", ")),
    }
}

fn render_changes(changes: &[ShardChange], truncated: bool, display: DisplayOptions) -> String {
    if changes.is_empty() {
        return String::new();
    }
    let shown = match display.wide {
        true => changes,
        false => changes.get(..CHANGES_MAX).unwrap_or(changes),
    };
    let rows = shown.iter().map(|change| change.row(display));
    let mut text = format!("\n{}", table::rows(&ShardChange::header(display.wide), rows, display));
    let more = changes.len() - shown.len();
    if more > 0 {
        text.push_str(&format!("and {more} more: -o wide shows them\n"));
    }
    if truncated && (display.wide || more == 0) {
        text.push_str("the list is truncated, but the totals count all changes\n");
    }
    text
}
