//! `mesh config history`

use proto::v1::ListConfigVersionsRequest;

use crate::{
    app::App,
    failure::Failure,
    filters,
    listing::{self, Coverage},
};

/// Arguments of `mesh config history`.
#[derive(Debug, clap::Args)]
pub struct Args {
    #[command(flatten)]
    page: listing::PageArgs,
}

pub async fn run(app: &mut App<'_>, args: Args) -> Result<(), Failure> {
    let client = app.client()?;
    let coverage = listing::list_with(app, &args.page, &[], |limit, cursor| {
        client.list_config_versions(ListConfigVersionsRequest { limit, cursor })
    })
    .await?;
    if coverage != Coverage::Truncated {
        filters::note_history_floor(app).await?;
    }
    Ok(())
}
