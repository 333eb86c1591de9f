//! `mesh shards rebalance watch`

use std::time::Duration;

use api_client::watch::WatchMesh;
use proto::v1::{RebalancePlan, WatchRequest};

use super::follow;
use crate::{
    app::App,
    failure::Failure,
    listing,
    output::{
        Format,
        rebalance::{events, progress},
    },
    values,
    watching::{self, WatchArgs},
};

/// Arguments of `mesh shards rebalance watch`.
#[derive(Debug, clap::Args)]
#[command(
    after_long_help = "Tables have a line for each tenth of a plan; -o wide and -o jsonl have one for every change. \
    With PLAN, -o json prints the plan once, at the end."
)]
pub struct Args {
    /// Follow this plan to its end; exit code 1 if it does not complete
    #[arg(value_parser = super::plan_id, conflicts_with = "token")]
    plan: Option<String>,
    /// The longest wait for the plan's end (exit code 7)
    #[arg(long, value_name = "DURATION", default_value = "24h", value_parser = values::duration, allow_hyphen_values = true, requires = "plan", conflicts_with = "limit")]
    timeout: Duration,
    #[command(flatten)]
    watch: WatchArgs,
}

pub async fn run(app: &mut App<'_>, args: Args) -> Result<(), Failure> {
    let Some(id) = &args.plan else {
        let request = WatchRequest {
            snapshot: true,
            kinds: vec!["rebalance-plan".to_owned(), "rebalancer".to_owned()],
            ..WatchRequest::default()
        };
        let mut log = events::EventLog::default();
        return watching::follow_with::<WatchMesh>(app, request, &args.watch, |message, app| {
            Ok(log.lines(message, app.display_options()))
        })
        .await;
    };
    app.exit_on_closed_stdout();
    let plan = super::fetch(&app.client()?, id).await?;
    let limit = args.watch.limit.unwrap_or(args.timeout);
    let last = follow::wait_until_settled(app, plan, limit, print_version).await?;
    if app.format() != Format::Jsonl {
        follow::print_result(app, &last).await?;
    }
    match args.watch.limit {
        Some(_) if !progress::is_settled(&last) => Ok(()),
        Some(_) | None => follow::require_completed(app, &last, limit),
    }
}

fn print_version(app: &mut App<'_>, before: Option<&RebalancePlan>, after: &RebalancePlan) -> Result<(), Failure> {
    if app.format() == Format::Jsonl {
        listing::show_record(app, after)?;
    }
    follow::print_milestone(app, before, after)
}
