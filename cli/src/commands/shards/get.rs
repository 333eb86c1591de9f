//! `mesh shards get`

use api_client::Client;
use proto::v1::{GetShardRequest, ListShardHistoryRequest, Shard, shard::Status};

use super::selection::{self, Id};
use crate::{
    app::App,
    failure::Failure,
    listing,
    output::{Format, sanitize, shards, time},
};

/// Number of history entries to search for the pause or disable.
const HISTORY_SEARCH_MAX: u32 = 20;

/// Arguments of `mesh shards get`.
#[derive(Debug, clap::Args)]
pub struct Args {
    /// The shard, such as orders/12
    #[arg(value_name = "NAMESPACE/NUMBER", value_parser = selection::parse_shard_id)]
    shard: Id,
    /// Show the shard as of this revision
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u64).range(1..))]
    at_revision: Option<u64>,
}

pub async fn run(app: &mut App<'_>, args: Args) -> Result<(), Failure> {
    let request = GetShardRequest {
        at_revision: args.at_revision.unwrap_or_default(),
        ..args.shard.get_request()
    };
    let client = app.client()?;
    let shard = client.get_shard(request).await?.message;
    listing::show_record(app, &shard)?;
    if args.at_revision.is_none() && matches!(app.format(), Format::Table | Format::Wide) {
        explain_status(app, &client, &shard).await?;
    }
    Ok(())
}

/// Prints who paused or disabled the shard, and why. Only its history records that.
async fn explain_status(app: &mut App<'_>, client: &Client, shard: &Shard) -> Result<(), Failure> {
    let (action, done) = match shard.status() {
        Status::Paused => ("shards.pause", "paused"),
        Status::Disabled => ("shards.disable", "disabled"),
        Status::Active | Status::Moving | Status::Unspecified => return Ok(()),
    };
    let request = ListShardHistoryRequest {
        namespace: shard.namespace.clone(),
        shard: shard.shard,
        limit: HISTORY_SEARCH_MAX,
        ..ListShardHistoryRequest::default()
    };
    let history = client
        .list_shard_history(request)
        .await
        .map(|response| response.message.items);
    let entry = history
        .unwrap_or_default()
        .into_iter()
        .find(|entry| entry.action == action);
    let more = format!("`mesh shards history {}`", shards::id(shard));
    let line = match entry {
        None => format!("to see who {done} it and why, run {more}"),
        Some(entry) => {
            let why = match entry.reason.as_str() {
                "" => "without a reason".to_owned(),
                reason => format!("because: {reason}"),
            };
            let ago = time::relative(entry.at.as_ref(), app.streams.now);
            format!("{done} by {} {ago}, {why} ({more})", entry.actor)
        }
    };
    Ok(app.print_line(&format!("\n{}", sanitize(&line)))?)
}
