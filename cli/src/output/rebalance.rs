//! Table output for the rebalancer: plans, their progress, guardrails, and the controller's state.

pub mod controller;
pub mod events;
pub mod guardrails;
mod loads;
mod moves;
pub mod plan;
pub mod progress;

use super::DisplayOptions;

/// Maximum number of rows in a table, unless the format is `wide`.
const ROWS_MAX: usize = 20;

/// Removes the rows that a table has no room for, and returns them.
fn truncate_rows<T>(rows: &mut Vec<T>, display: DisplayOptions) -> Vec<T> {
    match display.wide {
        true => Vec::new(),
        false => rows.split_off(rows.len().min(ROWS_MAX)),
    }
}

/// Joins the sections that are not empty, with a blank line between them.
fn join_sections(parts: impl IntoIterator<Item = String>) -> String {
    let parts: Vec<String> = parts.into_iter().filter(|part| !part.is_empty()).collect();
    parts.join("\n")
}
