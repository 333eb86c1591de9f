//! Shows a new plan, prompts, and approves exactly that plan. Used by `plan` and `rollback`.

use api_client::{Answer, Client};
use proto::v1::{ApproveRebalancePlanRequest, CancelRebalancePlanRequest, RebalancePlan, rebalance_plan::State};

use super::{follow::WaitArgs, report};
use crate::{
    app::App,
    failure::Failure,
    mutation::MutationArgs,
    output::{
        clean,
        rebalance::{self, progress},
    },
    prompt,
};

pub const HELP: &str = "The plan is stored as pending and shown. If you confirm, or with --yes, exactly that plan starts. \
    If you decline, it is cancelled. It stays pending, with exit code 0, if an approval rule asks for another person, or if \
    there is neither a terminal nor --yes; --wait then waits for the approval too. --dry-run stores nothing.";

/// Shows the plan that was `created`, and starts it if the user agrees and needs no other approver.
pub async fn offer(
    app: &mut App<'_>,
    created: Answer<RebalancePlan>,
    args: &MutationArgs,
    wait: &WaitArgs,
) -> Result<(), Failure> {
    if args.dry_run {
        let text = draft(app, &created.message);
        return report::dry_run(app, &created, &text);
    }
    let client = app.client()?;
    let mut plan = match created.meta.replayed {
        // The earlier attempt may have started it.
        true => super::fetch(&client, &created.message.id).await?,
        false => created.message,
    };
    app.on_interrupt(
        "interrupted; the plan is stored",
        format!("see `mesh shards rebalance get {}`", plan.id),
    );
    // With `--yes`, a reader that closes the pipe early must not keep the plan from starting.
    let printed = match app.format().is_table() {
        true => app.line(&rebalance::plan::full(&plan, app.look())),
        false => Ok(()),
    };
    let may_start = plan.state() == State::Pending && plan.needs_approval.is_empty();
    if may_start && (args.yes || app.streams.can_ask) {
        if !args.yes {
            confirm(app, &client, &plan, args).await?;
        }
        plan = approve(&client, &plan.id, args).await?;
    }
    printed?;
    report::conclude(app, plan, wait.limit()).await
}

/// Describes the plan of a dry run. Its id is left out, because no such plan exists.
fn draft(app: &App<'_>, plan: &RebalancePlan) -> String {
    let mut text = format!(
        "the plan would have {} (dry run, nothing was stored)\n",
        progress::total(plan)
    );
    if !plan.needs_approval.is_empty() && !plan.moves.is_empty() {
        text.push_str(&format!(
            "it would need approval by {}\n",
            clean(progress::approvers(plan))
        ));
    }
    match rebalance::plan::body(plan, app.look()).as_str() {
        "" => text,
        body => format!("{text}\n{body}\n"),
    }
}

/// Asks the user. A declined plan is cancelled, so that it cannot be started later by mistake.
async fn confirm(app: &mut App<'_>, client: &Client, plan: &RebalancePlan, args: &MutationArgs) -> Result<(), Failure> {
    app.streams.flush()?;
    if !(app.format().is_table() && app.streams.out_is_terminal) {
        report::for_prompt(app, plan);
    }
    let id = clean(&plan.id);
    if prompt::ask(app, &format!("Start plan {id} with {}?", progress::total(plan))).await? {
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
        Ok(_) => Failure::found(
            "declined",
            format!("not confirmed; plan {id} is cancelled, and no shard moved"),
            "",
        ),
        Err(error) => Failure::found(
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
        Ok(answer) => Ok(answer.message),
        Err(error) => {
            let step =
                format!(" (the new plan is stored; the step that failed is `mesh shards rebalance approve {id}`)");
            Err(error.with_detail(&step).into())
        }
    }
}
