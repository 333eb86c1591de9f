//! `meshkit-node kubernetes`: the programs that the Helm chart runs inside a cluster.
//!
//! Each is a loop that compares what exists with what should, so it can be killed at any moment. None of them watches
//! the pods of services: a deleted pod may still run, so its deletion proves nothing.

mod authority;
mod backup;
mod backup_secret;
mod certificates;
mod control;
mod founding;
mod objects;
mod progress;
mod read_only;
mod rollout;
mod settings;

use crate::exit::{Exit, Failure};
use crate::machine::signals;

/// Arguments of `meshkit-node kubernetes`.
#[derive(Debug, clap::Args)]
pub struct Args {
    #[command(subcommand)]
    verb: Verb,
}

#[derive(Debug, clap::Subcommand)]
enum Verb {
    /// Wait until this pod's node may start. Node 1 founds the mesh if all volumes are empty and none was ever founded.
    Prepare(founding::Options),
    /// Renew the certificates, replace outdated nodes one at a time, and manage namespaces and read-only nodes.
    Control(control::Options),
    /// Save and verify backups at an interval, delete the oldest, and archive the audit trail.
    Backup(backup::Options),
}

/// Runs the verb until it has finished, or until SIGTERM or SIGINT.
///
/// # Errors
/// The verb's settings are invalid, or the process does not run in a pod.
pub async fn run(args: &Args) -> Result<(), Failure> {
    let mut stop = signals::Stop::listen()?;
    let work = async {
        match &args.verb {
            Verb::Prepare(options) => founding::run(options).await,
            Verb::Control(options) => control::run(options).await,
            Verb::Backup(options) => backup::run(options).await,
        }
    };
    tokio::select! {
        result = work => result,
        () = stop.received() => match args.verb {
            // A success would start the node.
            Verb::Prepare(_) => Err(Failure::new(Exit::Failed, "stopped before the volume was prepared")),
            Verb::Control(_) | Verb::Backup(_) => Ok(()),
        },
    }
}
