//! `mesh replication …`

pub(super) mod advice;
mod import;
mod reseed;
mod status;
mod tail;
mod trail;
mod watch;

use clap::Subcommand;

use crate::{app::App, failure::Failure};

/// Subcommands of `mesh replication`.
#[derive(Debug, Subcommand)]
pub enum Verb {
    /// Show each cluster's role and lag, and the next step. Works while the active cluster is down
    Status,
    /// Show the status again whenever it changes
    Watch(watch::Args),
    /// List, export or import the writes that an emergency failover cut off
    Tail(tail::Args),
    /// Replace a passive cluster's state with a new copy of the active one's (needs --confirm)
    Reseed(reseed::Args),
    /// List one cluster's own trail: members, alarms, fences. Choose the cluster with --in-cluster
    Trail(trail::Args),
}

/// Runs a subcommand.
pub async fn run(app: &mut App<'_>, verb: Verb) -> Result<(), Failure> {
    match verb {
        Verb::Status => status::run(app).await,
        Verb::Watch(args) => watch::run(app, args).await,
        Verb::Tail(args) => tail::run(app, args).await,
        Verb::Reseed(args) => reseed::run(app, args).await,
        Verb::Trail(args) => trail::run(app, args).await,
    }
}
