//! `mesh support …`

mod bundle;

use clap::Subcommand;

use crate::{app::App, failure::Failure};

/// Subcommands of `mesh support`.
#[derive(Debug, Subcommand)]
pub enum Verb {
    /// Collect diagnostics from every node into one file
    Bundle(bundle::Args),
}

/// Runs a subcommand.
pub async fn run(app: &mut App<'_>, verb: Verb) -> Result<(), Failure> {
    match verb {
        Verb::Bundle(args) => bundle::run(app, args).await,
    }
}
