//! `mesh shards rebalance reject`, `cancel`, `pause` and `resume`. None of them asks: stopping a plan has to be quick.

use proto::v1::{
    CancelRebalancePlanRequest, PauseRebalancePlanRequest, RejectRebalancePlanRequest, ResumeRebalancePlanRequest,
};

use super::{follow::WaitArgs, report};
use crate::{app::App, failure::Failure, mutation::MutationArgs};

/// The plan to act on.
#[derive(Debug, clap::Args)]
pub struct Args {
    /// The plan's id
    #[arg(value_parser = super::plan_id)]
    plan: String,
    #[command(flatten)]
    mutation: MutationArgs,
}

/// The plan to resume.
#[derive(Debug, clap::Args)]
pub struct ResumeArgs {
    #[command(flatten)]
    args: Args,
    #[command(flatten)]
    wait: WaitArgs,
}

pub async fn reject(app: &mut App<'_>, args: Args) -> Result<(), Failure> {
    let mut request = RejectRebalancePlanRequest {
        id: args.plan,
        ..Default::default()
    };
    args.mutation.copy_into(&mut request);
    let response = app.client()?.reject_rebalance_plan(request).await?;
    report::show_change(app, response, &args.mutation, None).await
}

pub async fn cancel(app: &mut App<'_>, args: Args) -> Result<(), Failure> {
    let mut request = CancelRebalancePlanRequest {
        id: args.plan,
        ..Default::default()
    };
    args.mutation.copy_into(&mut request);
    let response = app.client()?.cancel_rebalance_plan(request).await?;
    report::show_change(app, response, &args.mutation, None).await
}

pub async fn pause(app: &mut App<'_>, args: Args) -> Result<(), Failure> {
    let mut request = PauseRebalancePlanRequest {
        id: args.plan,
        ..Default::default()
    };
    args.mutation.copy_into(&mut request);
    let response = app.client()?.pause_rebalance_plan(request).await?;
    report::show_change(app, response, &args.mutation, None).await
}

pub async fn resume(app: &mut App<'_>, ResumeArgs { args, wait }: ResumeArgs) -> Result<(), Failure> {
    let mut request = ResumeRebalancePlanRequest {
        id: args.plan,
        ..Default::default()
    };
    args.mutation.copy_into(&mut request);
    let response = app.client()?.resume_rebalance_plan(request).await?;
    report::show_change(app, response, &args.mutation, wait.limit()).await
}
