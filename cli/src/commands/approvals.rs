//! `mesh approvals …`

mod approve;
mod get;
mod list;
mod reject;

use clap::Subcommand;

use crate::{app::App, failure::Failure};

/// Subcommands of `mesh approvals`.
#[derive(Debug, Subcommand)]
pub enum Verb {
    /// List approval requests, newest first
    List(list::Args),
    /// Show one request, and what it would change
    Get(get::Args),
    /// Approve another person's request; the last required approval applies it (asks)
    Approve(approve::Args),
    /// Reject a request, or withdraw your own
    Reject(reject::Args),
}

/// Runs a subcommand.
pub async fn run(app: &mut App<'_>, verb: Verb) -> Result<(), Failure> {
    match verb {
        Verb::List(args) => list::run(app, args).await,
        Verb::Get(args) => get::run(app, args).await,
        Verb::Approve(args) => approve::run(app, args).await,
        Verb::Reject(args) => reject::run(app, args).await,
    }
}
