//! `mesh sentinel`

use std::path::PathBuf;

use api_client::{context::Environment, exit_proof};
use tokio::signal::unix::{SignalKind, signal};

use crate::{app::App, failure::Failure};

/// Arguments of `mesh sentinel`.
#[derive(Debug, clap::Args)]
pub struct Args {
    /// The folder of the peers' proof files [default: $MESH_RUN_DIR, or /tmp/meshkit-UID]
    #[arg(value_name = "DIR", value_parser = crate::values::path())]
    folder: Option<PathBuf>,
    /// Exit once no peer has run for 3 seconds
    #[arg(long)]
    until_idle: bool,
}

/// Reports crashes until it is stopped. It needs no context, because each file names its mesh and holds its peer's secret.
pub async fn run(app: &mut App<'_>, args: Args) -> Result<(), Failure> {
    let folder = match args.folder {
        Some(folder) => folder,
        None => exit_proof::default_folder(&Environment::from_process())?,
    };
    let log = |line: &str| app.eprint_unless_json(line);
    // The kernel drops a signal for a container's process 1, unless that has a handler.
    let mut terminate = signal(SignalKind::terminate())?;
    tokio::select! {
        result = exit_proof::run_sentinel(&folder, args.until_idle, log) => Ok(result?),
        _ = terminate.recv() => Ok(()),
    }
}
