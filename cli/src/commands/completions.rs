//! `mesh completions`

use clap_complete::Shell;

use crate::{app::App, failure::Failure};

/// Arguments of `mesh completions`.
#[derive(Debug, clap::Args)]
pub struct Args {
    /// The shell: for bash, `source <(mesh completions bash)`
    shell: Shell,
}

pub fn run(app: &mut App<'_>, args: &Args, mut tree: clap::Command) -> Result<(), Failure> {
    let mut script = Vec::new();
    clap_complete::generate(args.shell, &mut tree, "mesh", &mut script);
    Ok(app.print(&String::from_utf8_lossy(&script))?)
}
