//! `mesh history …`

mod compact;
mod show;

use clap::Subcommand;

use crate::{app::App, failure::Failure};

/// Subcommands of `mesh history`.
#[derive(Debug, Subcommand)]
pub enum Verb {
    /// Show the range of retained history and audit
    Show(show::Args),
    /// Delete history and audit before a revision (asks)
    Compact(compact::Args),
}

/// Runs a subcommand.
pub async fn run(app: &mut App<'_>, verb: Verb) -> Result<(), Failure> {
    match verb {
        Verb::Show(args) => show::run(app, &args).await,
        Verb::Compact(args) => compact::run(app, args).await,
    }
}
