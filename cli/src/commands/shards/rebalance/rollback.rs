//! `mesh shards rebalance rollback`

use proto::v1::RollbackRebalancePlanRequest;

use super::{follow::WaitArgs, start};
use crate::{app::App, failure::Failure, mutation::MutationArgs};

/// The plan to undo.
#[derive(Debug, clap::Args)]
pub struct Args {
    /// The plan to undo. Shards that have moved on since stay where they are
    #[arg(value_parser = super::plan_id)]
    plan: String,
    #[command(flatten)]
    wait: WaitArgs,
    #[command(flatten)]
    mutation: MutationArgs,
}

pub async fn run(app: &mut App<'_>, args: Args) -> Result<(), Failure> {
    let mut request = RollbackRebalancePlanRequest {
        id: args.plan,
        ..Default::default()
    };
    args.mutation.copy_into(&mut request);
    let created = app.client()?.rollback_rebalance_plan(request).await?;
    start::confirm_and_start(app, created, &args.mutation, &args.wait).await
}
