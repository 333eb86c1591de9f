//! `mesh services …`

mod get;
mod list;

use clap::Subcommand;

use crate::{app::App, failure::Failure, listing::PageArgs};

/// Subcommands of `mesh services`.
#[derive(Debug, Subcommand)]
pub enum Verb {
    /// List services with their served keys, peers and requests
    List(PageArgs),
    /// Show one service with its outages, its moves and its last hour
    Get(get::Args),
}

/// Runs a subcommand.
pub async fn run(app: &mut App<'_>, verb: Verb) -> Result<(), Failure> {
    match verb {
        Verb::List(page) => list::run(app, &page).await,
        Verb::Get(args) => get::run(app, args).await,
    }
}
