//! `mesh`: the operator's command line. All code is in the library, so that tests can run it in process.

use std::process::ExitCode;

fn main() -> ExitCode {
    api_manual::install(api_manual::pages!("../../docs/"));
    ExitCode::from(meshkit_cli::main())
}
