//! `mesh upgrade …`

mod finalize;
mod status;

use clap::Subcommand;

use crate::{app::App, failure::Failure};

/// Subcommands of `mesh upgrade`.
#[derive(Debug, Subcommand)]
pub enum Verb {
    /// Show each node's release, and whether the upgrade can be finalized
    Status(status::Args),
    /// Raise the feature level permanently; older releases cannot run afterwards (asks)
    Finalize(finalize::Args),
}

/// Runs a subcommand.
pub async fn run(app: &mut App<'_>, verb: Verb) -> Result<(), Failure> {
    match verb {
        Verb::Status(args) => status::run(app, &args).await,
        Verb::Finalize(args) => finalize::run(app, args).await,
    }
}
