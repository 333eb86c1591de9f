//! `mesh context …`

mod show;

use clap::Subcommand;

use crate::{app::App, failure::Failure};

/// Subcommands of `mesh context`.
#[derive(Debug, Subcommand)]
pub enum Verb {
    /// Show the resolved endpoints and credential, without contacting a server
    Show(show::Args),
}

/// Runs a subcommand.
pub fn run(app: &mut App<'_>, verb: &Verb) -> Result<(), Failure> {
    match verb {
        Verb::Show(args) => show::run(app, args),
    }
}
