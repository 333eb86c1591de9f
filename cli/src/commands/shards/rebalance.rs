//! `mesh shards rebalance …`

mod approve;
mod explain;
mod follow;
mod get;
mod list;
mod next_step;
mod plan;
mod report;
mod rollback;
mod start;
mod status;
mod steer;
mod watch;

use api_client::Client;
use clap::Subcommand;
use proto::v1::{GetRebalancePlanRequest, RebalancePlan};

use crate::{app::App, failure::Failure, values};

/// Subcommands of `mesh shards rebalance`.
#[derive(Debug, Subcommand)]
pub enum Verb {
    /// Show the rebalancer's state, and the peers whose load is outside the target range
    Status,
    /// Show why shards move or stay, for the mesh or for one peer
    Explain(explain::Args),
    /// Make a plan from the latest load, show it, and start it (asks)
    #[command(after_long_help = start::HELP)]
    Plan(plan::Args),
    /// List plans, newest first
    List(list::Args),
    /// Show a plan: its moves with their reasons, and each peer's load before and after
    Get(get::Args),
    /// Approve a pending plan; the last approval that it needs starts it (asks)
    Approve(approve::Args),
    /// Reject a pending plan
    Reject(steer::Args),
    /// End a pending or executing plan; moves in flight finish
    Cancel(steer::Args),
    /// Stop an executing plan from starting more moves
    Pause(steer::Args),
    /// Resume a paused plan
    Resume(steer::ResumeArgs),
    /// Make a plan that undoes an ended one, show it, and start it (asks)
    #[command(after_long_help = start::HELP)]
    Rollback(rollback::Args),
    /// Follow one plan to its end, or the rebalancer with its plans and guardrail hits
    Watch(watch::Args),
}

/// Runs a subcommand.
pub async fn run(app: &mut App<'_>, verb: Verb) -> Result<(), Failure> {
    match verb {
        Verb::Status => status::run(app).await,
        Verb::Explain(args) => explain::run(app, args).await,
        Verb::Plan(args) => plan::run(app, args).await,
        Verb::List(args) => list::run(app, args).await,
        Verb::Get(args) => get::run(app, args).await,
        Verb::Approve(args) => approve::run(app, args).await,
        Verb::Reject(args) => steer::reject(app, args).await,
        Verb::Cancel(args) => steer::cancel(app, args).await,
        Verb::Pause(args) => steer::pause(app, args).await,
        Verb::Resume(args) => steer::resume(app, args).await,
        Verb::Rollback(args) => rollback::run(app, args).await,
        Verb::Watch(args) => watch::run(app, args).await,
    }
}

/// Parses a plan's id, also in the form that `-o name` prints.
fn plan_id(text: &str) -> Result<String, String> {
    values::id(text.strip_prefix("rebalance-plan/").unwrap_or(text))
        .map_err(|_| "write a plan's id as `mesh shards rebalance list` shows it".to_owned())
}

/// Reads a plan with its moves.
async fn fetch(client: &Client, id: &str) -> Result<RebalancePlan, Failure> {
    let request = GetRebalancePlanRequest { id: id.to_owned() };
    Ok(client.get_rebalance_plan(request).await?.message)
}
