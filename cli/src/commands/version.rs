//! `mesh version`

use serde_json::json;

use crate::{app::App, failure::Failure, output::Format};

/// Arguments of `mesh version`.
#[derive(Debug, clap::Args)]
pub struct Args {}

/// Prints the version of this program without contacting a server. `mesh status -o wide` shows the nodes' versions.
pub fn run(app: &mut App<'_>, _: &Args) -> Result<(), Failure> {
    let version = env!("CARGO_PKG_VERSION");
    let text = match app.format() {
        Format::Json | Format::Jsonl => json!({ "version": version }).to_string(),
        Format::Yaml => format!("version: {version}"),
        Format::Name | Format::Table | Format::Wide => format!("mesh {version}"),
    };
    Ok(app.print_line(&text)?)
}
