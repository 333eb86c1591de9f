//! `mesh audit …`

mod archive;
mod archive_folder;
mod checkpoints;
mod export;
mod filter;
mod list;
mod tail;
mod verify;

use clap::Subcommand;

use crate::{app::App, failure::Failure};

/// Subcommands of `mesh audit`.
#[derive(Debug, Subcommand)]
pub enum Verb {
    /// List audit records, newest first
    List(list::Args),
    /// Stream new audit records
    Tail(tail::Args),
    /// Export the audit trail or an archive, or a time range of it, to a file that can be verified offline
    Export(export::Args),
    /// Add the records that an archive lacks to its folder, as the scheduled backups do
    Archive(archive::Args),
    /// List the signed checkpoints, or save them to a file to keep outside the mesh
    Checkpoints(checkpoints::Args),
    /// Verify the hash chain and signatures of the audit trail, or of an export
    Verify(verify::Args),
}

/// Runs a subcommand.
pub async fn run(app: &mut App<'_>, verb: Verb) -> Result<(), Failure> {
    match verb {
        Verb::List(args) => list::run(app, args).await,
        Verb::Tail(args) => tail::run(app, args).await,
        Verb::Export(args) => export::run(app, args).await,
        Verb::Archive(args) => archive::run(app, args).await,
        Verb::Checkpoints(args) => checkpoints::run(app, args).await,
        Verb::Verify(args) => verify::run(app, args).await,
    }
}
