//! Reports the result of a command about a plan, and the command that comes next.

use std::time::Duration;

use api_client::Answer;
use proto::v1::{RebalancePlan, rebalance_plan::State};

use super::{follow, next_step::next_step};
use crate::{
    app::App,
    failure::Failure,
    listing,
    mutation::MutationArgs,
    output::{
        DisplayOptions, clean,
        rebalance::{self, progress},
    },
    preview,
};

/// Shows a plan on standard error, where the question about it follows.
pub fn for_prompt(app: &mut App<'_>, plan: &RebalancePlan) {
    let look = DisplayOptions {
        colour: app.streams.err_colour,
        ..app.look()
    };
    app.streams.note(&rebalance::plan::full(plan, look));
}

/// Shows the response to a dry run with its checks. People get `text` in place of the plan.
pub fn dry_run(app: &mut App<'_>, answer: &Answer<RebalancePlan>, text: &str) -> Result<(), Failure> {
    if app.format().is_table() {
        app.text(text)?;
        return preview::checks(app, &answer.meta);
    }
    match preview::document(app, &answer.message, &answer.meta)? {
        true => Ok(()),
        false => listing::one(app, &answer.message),
    }
}

/// Shows the response to a change of an existing plan. Follows the plan for up to `wait`, if that is given.
pub async fn changed(
    app: &mut App<'_>,
    answer: Answer<RebalancePlan>,
    args: &MutationArgs,
    wait: Option<Duration>,
) -> Result<(), Failure> {
    if args.dry_run {
        let summary = progress::summary(&answer.message, app.look());
        let line = format!(
            "plan {} would be {summary} (dry run, nothing was changed)",
            answer.message.id
        );
        return dry_run(app, &answer, &format!("{}\n", clean(&line)));
    }
    if answer.meta.replayed {
        app.remark("note: already applied by an earlier attempt with this key");
    }
    conclude(app, answer.message, wait).await
}

/// Ends a command with the plan's state and the next step. Follows the plan for up to `wait`, if that is given.
pub async fn conclude(app: &mut App<'_>, plan: RebalancePlan, wait: Option<Duration>) -> Result<(), Failure> {
    let is_table = app.format().is_table();
    match wait {
        Some(_) => {}
        None if is_table => app.line(&clean(&format!(
            "plan {} {}",
            plan.id,
            progress::summary(&plan, app.look())
        )))?,
        None => listing::one(app, &plan)?,
    }
    let is_pending = plan.state() == State::Pending;
    match next_step(app, &plan) {
        Some(step) if is_table && (is_pending || wait.is_none()) => app.line(&step)?,
        // A wait may end with a problem document, which programs expect alone on standard error.
        Some(step) if is_pending && wait.is_some() => app.note_if_terminal(&step),
        Some(step) if is_pending => app.streams.note(&step),
        Some(_) | None => {}
    }
    let Some(limit) = wait else {
        return Ok(());
    };
    let last = follow::until_settled(app, plan, limit, follow::print_milestone).await?;
    follow::print_result(app, &last).await?;
    follow::require_completed(app, &last, limit)
}
