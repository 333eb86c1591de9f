//! `mesh`: the operator's command line. All code is in the library, so that tests can run it in process.

use std::process::ExitCode;

fn main() -> ExitCode {
    ExitCode::from(meshkit_cli::main())
}
