//! `mesh clusters …`

pub(super) mod apply;
mod demote;
mod failback;
mod failover;
mod get;
mod list;
mod promote;

use clap::Subcommand;

use crate::{app::App, failure::Failure};

/// Subcommands of `mesh clusters`.
#[derive(Debug, Subcommand)]
pub enum Verb {
    /// List clusters
    List(list::Args),
    /// Show one cluster
    Get(get::Args),
    /// Create or replace a cluster's descriptor, from flags or a file
    Apply(apply::Args),
    /// Make a passive cluster the active one, by a planned or an emergency failover (needs --confirm)
    Promote(promote::Args),
    /// Fail over to the ready passive cluster with the lowest priority number (needs --confirm)
    Demote(demote::Args),
    /// Fail over to the previously active cluster
    Failback(failback::Args),
}

/// Runs a subcommand.
pub async fn run(app: &mut App<'_>, verb: Verb) -> Result<(), Failure> {
    match verb {
        Verb::List(args) => list::run(app, args).await,
        Verb::Get(args) => get::run(app, args).await,
        Verb::Apply(args) => apply::run(app, args).await,
        Verb::Promote(args) => promote::run(app, args).await,
        Verb::Demote(args) => demote::run(app, args).await,
        Verb::Failback(args) => failback::run(app, args).await,
    }
}
