//! `mesh shards rebalance plan`

use proto::v1::CreateRebalancePlanRequest;

use super::{follow::WaitArgs, start};
use crate::{app::App, failure::Failure, mutation::MutationArgs, values};

/// The shards to plan for.
#[derive(Debug, clap::Args)]
pub struct Args {
    /// Move only shards of this namespace
    #[arg(long, value_name = "ID", value_parser = values::id)]
    namespace: Option<String>,
    #[command(flatten)]
    wait: WaitArgs,
    #[command(flatten)]
    mutation: MutationArgs,
}

pub async fn run(app: &mut App<'_>, args: Args) -> Result<(), Failure> {
    let mut request = CreateRebalancePlanRequest {
        namespace: args.namespace.unwrap_or_default(),
        ..Default::default()
    };
    args.mutation.copy_into(&mut request);
    let created = app.client()?.create_rebalance_plan(request).await?;
    start::confirm_and_start(app, created, &args.mutation, &args.wait).await
}
