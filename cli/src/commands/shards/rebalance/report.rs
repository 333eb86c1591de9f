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
        DisplayOptions,
        rebalance::{self, progress},
        sanitize,
    },
    preview,
};

/// Prints a plan to standard error, before the prompt that asks about it.
pub fn show_before_prompt(app: &mut App<'_>, plan: &RebalancePlan) {
    let display = DisplayOptions {
        colour: app.streams.err_colour,
        ..app.display_options()
    };
    app.streams.eprint(&rebalance::plan::render(plan, display));
}

/// Prints the response to a dry run with its checks. Table formats print `text` instead of the plan.
pub fn show_dry_run(app: &mut App<'_>, response: &Answer<RebalancePlan>, text: &str) -> Result<(), Failure> {
    if app.format().is_table() {
        app.print(text)?;
        return preview::print_checks(app, &response.meta);
    }
    match preview::try_print_document(app, &response.message, &response.meta)? {
        true => Ok(()),
        false => listing::show_record(app, &response.message),
    }
}

/// Shows the response to a change of an existing plan. Follows the plan for up to `wait`, if that is given.
pub async fn show_change(
    app: &mut App<'_>,
    response: Answer<RebalancePlan>,
    args: &MutationArgs,
    wait: Option<Duration>,
) -> Result<(), Failure> {
    if args.dry_run {
        let summary = progress::summary(&response.message, app.display_options());
        let line = format!(
            "plan {} would be {summary} (dry run, nothing was changed)",
            response.message.id
        );
        return show_dry_run(app, &response, &format!("{}\n", sanitize(&line)));
    }
    if response.meta.replayed {
        app.eprint_unless_json("note: already applied by an earlier attempt with this key");
    }
    show_and_wait(app, response.message, wait).await
}

/// Ends a command with the plan's state and the next step. Follows the plan for up to `wait`, if that is given.
pub async fn show_and_wait(app: &mut App<'_>, plan: RebalancePlan, wait: Option<Duration>) -> Result<(), Failure> {
    let is_table = app.format().is_table();
    match wait {
        Some(_) => {}
        None if is_table => app.print_line(&sanitize(&format!(
            "plan {} {}",
            plan.id,
            progress::summary(&plan, app.display_options())
        )))?,
        None => listing::show_record(app, &plan)?,
    }
    let is_pending = plan.state() == State::Pending;
    match next_step(app, &plan) {
        Some(step) if is_table && (is_pending || wait.is_none()) => app.print_line(&step)?,
        // A wait may end with a problem document, which programs expect alone on standard error.
        Some(step) if is_pending && wait.is_some() => app.eprint_if_terminal(&step),
        Some(step) if is_pending => app.streams.eprint(&step),
        Some(_) | None => {}
    }
    let Some(limit) = wait else {
        return Ok(());
    };
    let last = follow::wait_until_settled(app, plan, limit, follow::print_milestone).await?;
    follow::print_result(app, &last).await?;
    follow::require_completed(app, &last, limit)
}
