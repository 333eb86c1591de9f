//! `mesh replication trail`

use proto::v1::ListClusterTrailRequest;

use crate::{app::App, failure::Failure, listing};

/// Paging flags.
#[derive(Debug, clap::Args)]
pub struct Args {
    #[command(flatten)]
    page: listing::PageArgs,
}

pub async fn run(app: &mut App<'_>, args: Args) -> Result<(), Failure> {
    let client = app.client()?;
    let fetch = |limit, cursor| client.list_cluster_trail(ListClusterTrailRequest { limit, cursor });
    listing::list(app, &args.page, fetch).await
}
