//! `mesh shards history`

use proto::v1::ListShardHistoryRequest;

use super::selection::{self, Id};
use crate::{
    app::App,
    failure::Failure,
    filters,
    listing::{self, Coverage},
};

/// Arguments of `mesh shards history`.
#[derive(Debug, clap::Args)]
pub struct Args {
    /// The shard, such as orders/12
    #[arg(value_name = "NAMESPACE/NUMBER", value_parser = selection::parse_shard_id)]
    shard: Id,
    #[command(flatten)]
    page: listing::PageArgs,
}

pub async fn run(app: &mut App<'_>, args: Args) -> Result<(), Failure> {
    let client = app.client()?;
    let Id { namespace, shard } = args.shard;
    let coverage = listing::list_with(app, &args.page, &[], |limit, cursor| {
        client.list_shard_history(ListShardHistoryRequest {
            namespace: namespace.clone(),
            shard,
            limit,
            cursor,
        })
    })
    .await?;
    if coverage != Coverage::Truncated {
        filters::note_history_floor(app).await?;
    }
    Ok(())
}
