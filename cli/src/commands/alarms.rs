//! `mesh alarms …`

mod disarm;
mod list;

use clap::Subcommand;
use proto::v1::ListAlarmsResponse;

use crate::{
    app::App,
    failure::Failure,
    output::{Format, alarms, json},
};

/// Subcommands of `mesh alarms`.
#[derive(Debug, Subcommand)]
pub enum Verb {
    /// List active alarms
    List(list::Args),
    /// Clear an alarm; it is raised again if its cause persists
    Disarm(disarm::Args),
}

/// Runs a subcommand.
pub async fn run(app: &mut App<'_>, verb: Verb) -> Result<(), Failure> {
    match verb {
        Verb::List(args) => list::run(app, &args).await,
        Verb::Disarm(args) => disarm::run(app, args).await,
    }
}

/// Prints the active alarms.
fn show(app: &mut App<'_>, response: &ListAlarmsResponse) -> Result<(), Failure> {
    let display = app.display_options();
    let text = match app.format() {
        Format::Json => json::pretty(response)?,
        Format::Yaml => json::yaml(response)?,
        Format::Jsonl => response.items.iter().map(json::line).collect::<Result<_, _>>()?,
        Format::Name => response.items.iter().map(|alarm| alarms::name(alarm) + "\n").collect(),
        Format::Table | Format::Wide if response.items.is_empty() => {
            app.eprint_unless_json("no alarms");
            return Ok(());
        }
        Format::Table | Format::Wide => alarms::table(&response.items, display),
    };
    Ok(app.print(&text)?)
}
