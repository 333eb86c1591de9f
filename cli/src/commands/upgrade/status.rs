//! `mesh upgrade status`

use proto::v1::GetUpgradeRequest;

use crate::{
    app::App,
    failure::Failure,
    output::{Format, json, upgrade},
};

/// Arguments of `mesh upgrade status`.
#[derive(Debug, clap::Args)]
pub struct Args {}

pub async fn run(app: &mut App<'_>, _: &Args) -> Result<(), Failure> {
    let response = app.client()?.get_upgrade(GetUpgradeRequest {}).await?.message;
    let text = match app.format() {
        Format::Json => json::pretty(&response)?,
        Format::Jsonl => json::line(&response)?,
        Format::Yaml => json::yaml(&response)?,
        Format::Name => upgrade::name(response.feature_level),
        Format::Table | Format::Wide => upgrade::render(&response, app.display_options()),
    };
    Ok(app.print(&text)?)
}
