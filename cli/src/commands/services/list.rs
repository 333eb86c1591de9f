//! `mesh services list`

use proto::v1::ListServicesRequest;

use crate::{app::App, failure::Failure, listing};

pub async fn run(app: &mut App<'_>, page: &listing::PageArgs) -> Result<(), Failure> {
    let client = app.client()?;
    listing::list(app, page, |limit, cursor| {
        client.list_services(ListServicesRequest { limit, cursor })
    })
    .await
}
