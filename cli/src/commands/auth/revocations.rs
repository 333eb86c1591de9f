//! `mesh auth revocations`

use proto::v1::ListRevocationsRequest;

use crate::{
    app::App,
    failure::Failure,
    listing,
    output::{Format, json},
    values,
};

/// Arguments of `mesh auth revocations`.
#[derive(Debug, clap::Args)]
pub struct Args {
    /// Show only this subject
    #[arg(value_parser = values::words)]
    subject: Option<String>,
}

pub async fn run(app: &mut App<'_>, args: Args) -> Result<(), Failure> {
    let subject = args.subject.unwrap_or_default();
    let response = app
        .client()?
        .list_revocations(ListRevocationsRequest { subject })
        .await?
        .message;
    match app.format() {
        Format::Json => app.print(&json::pretty(&response)?)?,
        Format::Yaml => app.print(&json::yaml(&response)?)?,
        Format::Table | Format::Wide if response.items.is_empty() => app.eprint_unless_json("no revocations"),
        Format::Table | Format::Wide | Format::Jsonl | Format::Name => listing::write(app, &response.items)?,
    }
    Ok(())
}
