//! `mesh services get`

use crate::{
    app::App,
    failure::Failure,
    listing,
    output::{Show as _, services::render},
    services, values,
};

/// Arguments of `mesh services get`.
#[derive(Debug, clap::Args)]
pub struct Args {
    /// The service's name
    #[arg(value_parser = values::id)]
    name: String,
}

pub async fn run(app: &mut App<'_>, args: Args) -> Result<(), Failure> {
    let service = services::get(&app.client()?, args.name).await?;
    listing::show_response(app, &service, &service.name(), |display| render(&service, display))
}
