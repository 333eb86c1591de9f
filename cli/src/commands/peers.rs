//! `mesh peers …`

mod cordon;
mod deregister;
mod drain;
mod drain_many;
mod get;
mod label;
mod list;
mod register;
mod selection;
mod set;
mod uncordon;
mod undrain;

use clap::Subcommand;

use crate::{app::App, failure::Failure};

/// Subcommands of `mesh peers`.
#[derive(Debug, Subcommand)]
pub enum Verb {
    /// List peers
    List(list::Args),
    /// Show one peer
    Get(get::Args),
    /// Add a peer
    Register(register::Args),
    /// Stop assigning new work to one or more peers
    Cordon(cordon::Args),
    /// Resume assigning new work to one or more peers
    Uncordon(uncordon::Args),
    /// Move all work off one peer, or off several in batches (asks)
    Drain(drain::Args),
    /// Cancel a drain, or reactivate drained peers
    Undrain(undrain::Args),
    /// Set and remove labels and metadata
    Label(label::Args),
    /// Change a peer's weight, region, zone, role or endpoints
    Set(set::Args),
    /// Remove a peer that has no shards (asks)
    Deregister(deregister::Args),
}

/// Runs a subcommand.
pub async fn run(app: &mut App<'_>, verb: Verb) -> Result<(), Failure> {
    match verb {
        Verb::List(args) => list::run(app, args).await,
        Verb::Get(args) => get::run(app, args).await,
        Verb::Register(args) => register::run(app, args).await,
        Verb::Cordon(args) => cordon::run(app, args).await,
        Verb::Uncordon(args) => uncordon::run(app, args).await,
        Verb::Drain(args) => drain::run(app, args).await,
        Verb::Undrain(args) => undrain::run(app, args).await,
        Verb::Label(args) => label::run(app, args).await,
        Verb::Set(args) => set::run(app, args).await,
        Verb::Deregister(args) => deregister::run(app, args).await,
    }
}
