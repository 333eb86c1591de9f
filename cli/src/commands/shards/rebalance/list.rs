//! `mesh shards rebalance list`

use api_client::watch::WatchRebalancePlans;
use proto::v1::{ListRebalancePlansRequest, WatchRebalancePlansRequest, rebalance_plan::State};

use crate::{
    app::App,
    failure::Failure,
    listing,
    watching::{self, ListWatch},
};

/// The plans to list.
#[derive(Debug, clap::Args)]
pub struct Args {
    /// Only plans in this state: pending, executing (includes paused and throttled), completed, failed, cancelled,
    /// rejected or stale
    #[arg(long, value_name = "STATE", value_parser = state)]
    state: Option<State>,
    #[command(flatten)]
    page: listing::PageArgs,
    #[command(flatten)]
    watch: ListWatch,
}

fn state(text: &str) -> Result<State, String> {
    match State::from_str_name(&text.to_ascii_uppercase()) {
        Some(state) if state != State::Unspecified => Ok(state),
        _ => Err("write pending, executing, completed, failed, cancelled, rejected or stale".to_owned()),
    }
}

pub async fn run(app: &mut App<'_>, args: Args) -> Result<(), Failure> {
    let state = args.state.unwrap_or_default().into();
    if args.watch.watch {
        args.page.reject_for_watch()?;
        let request = WatchRebalancePlansRequest {
            snapshot: true,
            state,
            ..Default::default()
        };
        return watching::follow::<WatchRebalancePlans>(app, request, &args.watch.args()).await;
    }
    let client = app.client()?;
    let fetch = |limit, cursor| client.list_rebalance_plans(ListRebalancePlansRequest { limit, cursor, state });
    listing::list(app, &args.page, fetch).await
}
