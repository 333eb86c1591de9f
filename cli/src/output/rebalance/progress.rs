//! The state and progress of a plan, on one line.

use std::{collections::BTreeSet, time::Duration};

use proto::v1::{RebalancePlan, rebalance_plan::State};

use super::guardrails;
use crate::output::{DisplayOptions, enum_label, format_count, style, table::Text};

/// Returns the plan's state. An executing plan that begins no moves reads `paused` or `throttled`.
pub fn state(plan: &RebalancePlan) -> Text {
    let text = Text::from(enum_label(plan.state().as_str_name()));
    match plan.state() {
        State::Executing if plan.paused => Text::new("paused").styled(style::YELLOW),
        State::Executing if plan.throttled.is_some() => Text::new("throttled").styled(style::YELLOW),
        State::Executing => text.styled(style::CYAN),
        State::Pending => text.styled(style::YELLOW),
        State::Completed => text.styled(style::GREEN),
        State::Failed => text.styled(style::RED),
        State::Cancelled | State::Rejected | State::Stale => text.styled(style::DIM),
        State::Unspecified => text,
    }
}

/// Returns true if the plan has ended and none of its moves is in flight.
pub fn is_settled(plan: &RebalancePlan) -> bool {
    !matches!(plan.state(), State::Pending | State::Executing) && plan.progress.unwrap_or_default().moving == 0
}

/// Returns `1 move`, `12 moves`.
pub fn format_total(plan: &RebalancePlan) -> String {
    format_count(plan.progress.unwrap_or_default().total.into(), "move")
}

/// Returns `3 of 12 moves done, 2 in flight, about 40s left`.
pub fn format_counts(plan: &RebalancePlan) -> String {
    let progress = plan.progress.unwrap_or_default();
    let mut text = format!("{} of {} done", progress.done, format_total(plan));
    let others = [
        (progress.moving, "in flight"),
        (progress.skipped, "skipped"),
        (progress.failed, "failed"),
    ];
    for (count, state) in others.into_iter().filter(|(count, _)| *count > 0) {
        text.push_str(&format!(", {count} {state}"));
    }
    if let Some(left) = progress.time_left {
        let seconds = left.seconds.unsigned_abs() + u64::from(left.nanos > 0);
        let left = api_client::duration::format(Duration::from_secs(seconds.max(1)));
        text.push_str(&format!(", about {left} left"));
    }
    text
}

/// Returns the state, followed by the approvals, the progress or the outcome.
pub fn summary(plan: &RebalancePlan, display: DisplayOptions) -> String {
    let state = state(plan).paint(false);
    match plan.state() {
        State::Pending => {
            let mut text = format!("{state}: {} ({})", format_total(plan), purpose(plan));
            if !plan.needs_approval.is_empty() {
                text.push_str(&format!(", needs approval by {}", approvers(plan)));
            }
            if !plan.approved_by.is_empty() {
                text.push_str(&format!(", approved by {}", plan.approved_by.join(", ")));
            }
            text
        }
        State::Executing | State::Unspecified => match &plan.throttled {
            Some(guardrail) => format!(
                "{state}: {}; {}",
                format_counts(plan),
                guardrails::line(guardrail, display)
            ),
            None => format!("{state}: {}", format_counts(plan)),
        },
        // The outcome of these begins with the state: "cancelled by alice".
        State::Cancelled | State::Rejected => plan.outcome.clone(),
        State::Completed if plan.moves.is_empty() && !plan.not_moved.is_empty() => {
            let rules: BTreeSet<&str> = plan.not_moved.iter().map(|hit| hit.rule.as_str()).collect();
            format!(
                "{state} without a move; peers stay outside the target range because of: {}",
                Vec::from_iter(rules).join(", ")
            )
        }
        State::Completed | State::Failed | State::Stale => format!("{state}: {}", plan.outcome),
    }
}

/// Names the approvers that the plan needs beside its requester; empty if it needs none.
pub fn approvers(plan: &RebalancePlan) -> &str {
    match plan.needs_approval.as_str() {
        "operator" => "another operator",
        "admin" => "another admin",
        "two_admins" => "two other admins",
        other => other,
    }
}

/// Returns `load`, `newcomers` or `rollback of rp-…`.
pub fn purpose(plan: &RebalancePlan) -> String {
    match plan.rollback_of.as_str() {
        "" => enum_label(plan.purpose().as_str_name()),
        undone => format!("rollback of {undone}"),
    }
}

/// Returns true if a change deserves a line of its own. A plan changes with every move, which is too often to read.
///
/// Progress counts at its first move, at every tenth of the moves, and once a minute.
pub fn is_milestone(before: &RebalancePlan, after: &RebalancePlan) -> bool {
    let marks = |plan: &RebalancePlan| {
        let progress = plan.progress.unwrap_or_default();
        let ended = u64::from(progress.done) + u64::from(progress.skipped) + u64::from(progress.failed);
        let tenths = (ended * 10).div_ceil(progress.total.max(1).into());
        let minute = plan.changed_at.map(|at| at.seconds / 60);
        let throttle = plan.throttled.as_ref().map(|hit| (hit.rule.clone(), hit.peer.clone()));
        let state = (plan.state, plan.paused, is_settled(plan), plan.approved_by.len());
        (state, throttle, progress.failed, tenths, minute)
    };
    marks(before) != marks(after)
}
