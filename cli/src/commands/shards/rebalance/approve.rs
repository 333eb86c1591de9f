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
    let mut asks = !args.mutation.yes && !args.mutation.dry_run;
    if asks && app.streams.can_ask {
        let plan = super::fetch(&client, &args.plan).await?;
        // A plan never becomes pending again. The mesh refuses the request, with the reason.
        asks = plan.state() == State::Pending;
        if asks {
            report::for_prompt(app, &plan);
        }
    }
    prompt::confirm(app, !asks, &format!("Approve plan {}?", args.plan)).await?;
    let mut request = ApproveRebalancePlanRequest {
        id: args.plan,
        ..Default::default()
    };
    args.mutation.apply(&mut request);
    let answer = client.approve_rebalance_plan(request).await?;
    report::changed(app, answer, &args.mutation, args.wait.limit()).await
}
