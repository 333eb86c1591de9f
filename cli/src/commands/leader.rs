//! `mesh leader …`

mod show;
mod transfer;

use clap::Subcommand;
use proto::v1::Status;

use crate::{
    app::App,
    failure::Failure,
    output::{Format, json, sanitize, table},
};

/// Subcommands of `mesh leader`.
#[derive(Debug, Subcommand)]
pub enum Verb {
    /// Show the current leader
    Show(show::Args),
    /// Transfer leadership to another voter
    Transfer(transfer::Args),
}

/// Runs a subcommand.
pub async fn run(app: &mut App<'_>, verb: Verb) -> Result<(), Failure> {
    match verb {
        Verb::Show(args) => show::run(app, &args).await,
        Verb::Transfer(args) => transfer::run(app, args).await,
    }
}

/// Prints the leader. Exits with code 1 if there is none.
fn show(app: &mut App<'_>, status: &Status) -> Result<(), Failure> {
    let Some(leader) = &status.leader else {
        return Err(Failure::new(
            "unhealthy",
            format!("no leader, as node {} sees it", status.answered_by),
            "`mesh status` shows the state of each node",
        ));
    };
    // Only a mesh of several clusters reports a role.
    let cluster = if status.role.is_empty() {
        String::new()
    } else {
        format!(" of cluster {}", status.cluster)
    };
    let display = app.display_options();
    let text = match app.format() {
        Format::Json => json::pretty(status)?,
        Format::Jsonl => json::line(status)?,
        Format::Yaml => json::yaml(status)?,
        Format::Name => format!("node/{}\n", leader.id),
        Format::Table | Format::Wide => table::fields(
            &[
                ("leader", format!("node {}{cluster}", leader.id).into()),
                ("api", table::Text::new(&sanitize(&leader.api))),
                ("term", status.term.into()),
                ("answered by", format!("node {}", status.answered_by).into()),
            ],
            display,
        ),
    };
    Ok(app.print(&text)?)
}
