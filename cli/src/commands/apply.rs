//! `mesh apply`

use api_client::Client;
use proto::v1::{self, PatchConfigRequest};

use super::{
    manifest::{self, InputArgs, Plan, Request, Step},
    namespaces,
};
use crate::{
    app::App,
    failure::Failure,
    history_loss, listing,
    mutation::MutationArgs,
    prompt, staged, values,
    wait::{self, WaitArgs},
};

/// Arguments of `mesh apply`.
#[derive(Debug, clap::Args)]
pub struct Args {
    #[command(flatten)]
    input: InputArgs,
    /// Show the changes and run all checks, but change nothing
    #[arg(long)]
    dry_run: bool,
    /// Reason, recorded in the audit trail
    #[arg(long, value_name = "TEXT", value_parser = values::words)]
    reason: Option<String>,
    /// Change ticket, recorded in the audit trail
    #[arg(long, value_name = "ID", value_parser = values::words)]
    ticket: Option<String>,
    /// Skip the prompts before a namespace is reshaped or deleted, or history is deleted
    #[arg(short, long)]
    yes: bool,
    #[command(flatten)]
    wait: WaitArgs,
}

pub async fn run(app: &mut App<'_>, mut args: Args) -> Result<(), Failure> {
    let mutation = MutationArgs {
        reason: args.reason.unwrap_or_default(),
        ticket: args.ticket.unwrap_or_default(),
        ..MutationArgs::default()
    };
    let mut plan = manifest::plan(app, &args.input, &mutation, false).await?;
    if args.dry_run {
        return super::diff::print(app, &plan).await;
    }

    let mut steps = std::mem::take(&mut plan.steps);
    let client = app.client()?;
    for step in steps.iter().filter(|_| !args.yes) {
        confirm(app, &client, step, &mutation).await?;
    }
    // A reader that closes the pipe early must not stop the changes halfway.
    let mut printed = Ok(());
    for at in 0..steps.len() {
        let ([.., step], later) = steps.split_at_mut(at + 1) else {
            continue;
        };
        let next = later.first_mut().filter(|next| next.record == step.record);
        let status = take(app, &client, step, next, &mutation, &mut args.wait)
            .await
            .map_err(|failure| match failure {
                Failure::Problem(error) => error
                    .with_detail(&format!(" (at {}; earlier changes stay in place)", step.record))
                    .into(),
                other => other,
            })?;
        printed = printed.and(step.print(app, &status));
    }
    manifest::warn_of_other_requests(app, &plan, Some(&steps)).await?;
    if args.wait.wait {
        wait_for_earlier_changes(app, &client, &plan, &args.wait).await?;
    }
    if steps.is_empty() && app.format().is_table() {
        app.print_line("the mesh already matches the files")?;
    }
    printed.and(manifest::print_document(app, &steps))
}

/// A namespace shows its new values while its operation still runs. So a repeated command has no step that waits for that.
async fn wait_for_earlier_changes(
    app: &mut App<'_>,
    client: &Client,
    plan: &Plan,
    wait: &WaitArgs,
) -> Result<(), Failure> {
    let (mut running, state) = (Vec::new(), v1::operation::State::Running.into());
    let list = |limit, cursor| {
        client.list_operations(v1::ListOperationsRequest {
            limit,
            cursor,
            state,
            ..Default::default()
        })
    };
    listing::for_each_page(list, |page| running.extend(page.items)).await?;
    for operation in running.iter().filter(|operation| plan.covers(&operation.target)) {
        wait::require_success(&wait::until_ended(app, client, &operation.id, wait.timeout, |_, _| Ok(())).await?)?;
    }
    Ok(())
}

/// Asks what the step's own command would ask.
async fn confirm(app: &mut App<'_>, client: &Client, step: &Step, args: &MutationArgs) -> Result<(), Failure> {
    let question = match &step.request {
        Request::Settings(request) => {
            let mut request = request.clone();
            args.copy_into(&mut request);
            let preview = client.patch_config(PatchConfigRequest {
                dry_run: true,
                ..request
            });
            return history_loss::confirm(app, args, preview).await;
        }
        Request::Reshape(request) => namespaces::reshape::build_prompt(client, request).await?,
        Request::Delete(request) if !request.force => namespaces::delete::question(&request.id),
        Request::Cluster(_) | Request::Create(_) | Request::Policy(_) | Request::Delete(_) => return Ok(()),
    };
    prompt::confirm(app, false, &question).await
}

/// Takes a step, and returns its status. `next` is a further step for the same record.
async fn take(
    app: &mut App<'_>,
    client: &Client,
    step: &mut Step,
    next: Option<&mut Step>,
    args: &MutationArgs,
    wait: &mut WaitArgs,
) -> Result<String, Failure> {
    // A change of the record would make the pending request stale.
    if let Some(id) = &step.approval {
        return Ok(format!("is not {} yet: apply again after approval/{id}", step.effect));
    }
    let (etag, operation) = match step.send(client, args).await {
        Ok(outcome) => (outcome.etag, outcome.operation),
        Err(error) if wait.wait => (String::new(), staged::until_approved(app, client, wait, error).await?),
        Err(error) => {
            step.approval = Some(error.approval().map(|approval| approval.id.clone()).ok_or(error)?);
            Default::default()
        }
    };
    if let Some(next) = next {
        (next.etag, next.approval) = (etag, step.approval.clone());
    }
    if wait.wait && !operation.is_empty() {
        wait::require_success(&wait::until_ended(app, client, &operation, wait.timeout, |_, _| Ok(())).await?)?;
    }
    Ok(match &step.approval {
        Some(id) => format!("waits for approval as approval/{id}"),
        None if wait.wait || operation.is_empty() => step.effect.to_owned(),
        None => format!("is being {} (operation {operation})", step.effect),
    })
}
