//! `meshkit-node` with one more scorer. It takes the same commands, flags and configuration.

mod memory;

use std::process::ExitCode;

use clap::Parser;
use statemachine::load::{RegisterError, Scorers};

#[global_allocator]
static ALLOCATOR: tikv_jemallocator::Jemalloc = tikv_jemallocator::Jemalloc;

fn main() -> Result<ExitCode, RegisterError> {
    let mut scorers = Scorers::default();
    scorers.register(memory::Memory)?;
    Ok(node::program::run_with(node::args::Args::parse(), scorers).into())
}
