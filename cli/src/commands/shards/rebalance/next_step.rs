//! The command that an operator is likely to need next.

use proto::v1::{RebalancePlan, rebalance_plan::State};

use crate::{
    app::App,
    output::{rebalance::progress, sanitize},
};

/// Returns a sentence with the next command for a plan; none if the plan needs nothing more.
pub fn next_step(app: &App<'_>, plan: &RebalancePlan) -> Option<String> {
    let command = |verb: &str| format!("mesh shards rebalance {verb} {}", sanitize(&plan.id));
    let yes = if app.streams.can_prompt { "" } else { " --yes" };
    let moves = plan.progress.unwrap_or_default();
    Some(match plan.state() {
        State::Pending if plan.needs_approval.is_empty() => format!("start it with `{}{yes}`", command("approve")),
        // The first approver of a proposal counts as its requester.
        State::Pending if plan.actor == "system:rebalancer" && plan.approved_by.is_empty() => {
            format!(
                "approve it with `{}`; it then needs approval by {}",
                command("approve"),
                sanitize(progress::approvers(plan))
            )
        }
        State::Pending => format!("another person has to approve it with `{}`", command("approve")),
        State::Executing if plan.paused => format!("resume it with `{}`", command("resume")),
        State::Executing => format!("follow it with `{}`", command("watch")),
        State::Cancelled | State::Failed if moves.done > 0 || moves.moving > 0 => {
            format!("undo its moves with `{}`", command("rollback"))
        }
        State::Completed | State::Cancelled | State::Failed | State::Rejected | State::Stale | State::Unspecified => {
            return None;
        }
    })
}
