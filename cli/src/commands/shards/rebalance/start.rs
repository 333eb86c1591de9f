//! Shows a new plan, prompts, and approves exactly that plan. Used by `plan` and `rollback`.

use api_client::{Answer, Client};
use proto::v1::{ApproveRebalancePlanRequest, CancelRebalancePlanRequest, RebalancePlan, rebalance_plan::State};

use super::{follow::WaitArgs, report};
use crate::{
    app::App,
    failure::Failure,
    mutation::MutationArgs,
    output::{
        rebalance::{self, progress},
        sanitize,
    },
    prompt,
};

pub const HELP: &str = "The plan is stored as pending and shown. If you confirm, or with --yes, exactly that plan starts. \
    If you decline, it is cancelled. It stays pending, with exit code 0, if an approval rule asks for another person, or if \
    there is neither a terminal nor --yes; --wait then waits for the approval too. --dry-run stores nothing.";

/// Shows the plan that was `created`, and starts it if the user agrees and needs no other approver.
pub async fn confirm_and_start(
    app: &mut App<'_>,
    created: Answer<RebalancePlan>,
    args: &MutationArgs,
    wait: &WaitArgs,
) -> Result<(), Failure> {
    if args.dry_run {
        let text = describe_dry_run(app, &created.message);
        return report::show_dry_run(app, &created, &text);
    }
    let client = app.client()?;
    let mut plan = match created.meta.replayed {
        // The earlier attempt may have started it.
        true => super::fetch(&client, &created.message.id).await?,
        false => created.message,
    };
    app.set_interrupt_message(
        "interrupted; the plan is stored",
        format!("see `mesh shards rebalance get {}`", plan.id),
    );
    // With `--yes`, a reader that closes the pipe early must not keep the plan from starting.
    let printed = match app.format().is_table() {
        true => app.print_line(&rebalance::plan::render(&plan, app.display_options())),
        false => Ok(()),
    };
    let may_start = plan.state() == State::Pending && plan.needs_approval.is_empty();
    if may_start && (args.yes || app.streams.can_prompt) {
        if !args.yes {
            confirm(app, &client, &plan, args).await?;
        }
        plan = approve(&client, &plan.id, args).await?;
    }
    printed?;
    report::show_and_wait(app, plan, wait.limit()).await
}

/// Describes the plan of a dry run. Its id is left out, because no such plan exists.
fn describe_dry_run(app: &App<'_>, plan: &RebalancePlan) -> String {
    let mut text = format!(
        "the plan would have {} (dry run, nothing was stored)\n",
        progress::format_total(plan)
    );
    if !plan.needs_approval.is_empty() && !plan.moves.is_empty() {
        text.push_str(&format!(
            "it would need approval by {}\n",
            sanitize(progress::approvers(plan))
        ));
    }
    match rebalance::plan::body(plan, app.display_options()).as_str() {
        "" => text,
        body => format!("{text}\n{body}\n"),
    }
}

/// Asks the user. A declined plan is cancelled, so that it cannot be started later by mistake.
async fn confirm(app: &mut App<'_>, client: &Client, plan: &RebalancePlan, args: &MutationArgs) -> Result<(), Failure> {
    app.streams.flush()?;
    if !(app.format().is_table() && app.streams.out_is_terminal) {
        report::show_before_prompt(app, plan);
    }
    let id = sanitize(&plan.id);
    if prompt::ask(app, &format!("Start plan {id} with {}?", progress::format_total(plan))).await? {
        return Ok(());
    }
    let request = CancelRebalancePlanRequest {
        id: plan.id.clone(),
        reason: "declined at the prompt".to_owned(),
        ticket: args.ticket.clone(),
        // Another operator may have started it meanwhile.
        if_match: plan.etag.clone(),
        ..Default::default()
    };
    Err(match client.cancel_rebalance_plan(request).await {
        Ok(_) => Failure::new(
            "declined",
            format!("not confirmed; plan {id} is cancelled, and no shard moved"),
            "",
        ),
        Err(error) => Failure::new(
            "declined",
            format!("not confirmed; cannot cancel plan {id}: {}", error.detail()),
            format!("see `mesh shards rebalance get {id}`"),
        ),
    })
}

/// Approves the new plan. The user's preconditions and idempotency key belong to its creation, and are not sent again.
async fn approve(client: &Client, id: &str, args: &MutationArgs) -> Result<RebalancePlan, Failure> {
    let request = ApproveRebalancePlanRequest {
        id: id.to_owned(),
        reason: args.reason.clone(),
        ticket: args.ticket.clone(),
        ..Default::default()
    };
    match client.approve_rebalance_plan(request).await {
        Ok(response) => Ok(response.message),
        Err(error) => {
            let step =
                format!(" (the new plan is stored; the step that failed is `mesh shards rebalance approve {id}`)");
            Err(error.with_detail(&step).into())
        }
    }
}
