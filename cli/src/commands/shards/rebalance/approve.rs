//! `mesh shards rebalance approve`

use proto::v1::{ApproveRebalancePlanRequest, rebalance_plan::State};

use super::{follow::WaitArgs, report};
use crate::{app::App, failure::Failure, mutation::MutationArgs, prompt};

/// The plan to approve.
#[derive(Debug, clap::Args)]
pub struct Args {
    /// The plan's id
    #[arg(value_parser = super::plan_id)]
    plan: String,
    #[command(flatten)]
    wait: WaitArgs,
    #[command(flatten)]
    mutation: MutationArgs,
}

/// Shows the plan before it asks. A plan's moves never change, so its id pins what is approved.
pub async fn run(app: &mut App<'_>, args: Args) -> Result<(), Failure> {
    let client = app.client()?;
    let mut needs_prompt = !args.mutation.yes && !args.mutation.dry_run;
    if needs_prompt && app.streams.can_prompt {
        let plan = super::fetch(&client, &args.plan).await?;
        // A plan never becomes pending again. The mesh refuses the request, with the reason.
        needs_prompt = plan.state() == State::Pending;
        if needs_prompt {
            report::show_before_prompt(app, &plan);
        }
    }
    prompt::confirm(app, !needs_prompt, &format!("Approve plan {}?", args.plan)).await?;
    let mut request = ApproveRebalancePlanRequest {
        id: args.plan,
        ..Default::default()
    };
    args.mutation.copy_into(&mut request);
    let response = client.approve_rebalance_plan(request).await?;
    report::show_change(app, response, &args.mutation, args.wait.limit()).await
}
