//! `mesh presence …`

mod list;

use clap::Subcommand;

use crate::{app::App, failure::Failure};

/// Subcommands of `mesh presence`.
#[derive(Debug, Subcommand)]
pub enum Verb {
    /// List peers with their last heartbeat and reported load
    List(list::Args),
}

/// Runs a subcommand.
pub async fn run(app: &mut App<'_>, verb: Verb) -> Result<(), Failure> {
    match verb {
        Verb::List(args) => list::run(app, args).await,
    }
}
