//! `mesh debug …`

mod log_level;

use clap::Subcommand;

use crate::{app::App, failure::Failure};

/// Subcommands of `mesh debug`.
#[derive(Debug, Subcommand)]
pub enum Verb {
    /// Change a node's log level temporarily
    LogLevel(log_level::Args),
}

/// Runs a subcommand.
pub async fn run(app: &mut App<'_>, verb: Verb) -> Result<(), Failure> {
    match verb {
        Verb::LogLevel(args) => log_level::run(app, args).await,
    }
}
