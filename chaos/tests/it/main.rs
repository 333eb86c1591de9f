//! Simulation tests. Each simulation runs in its own process.

mod long;
mod rebalance;
mod regions;
mod replay;
mod seeds;
mod services;

use std::{
    process::{Command, Output, Stdio},
    sync::{Condvar, Mutex, PoisonError},
};

/// Number of concurrent simulations. Each uses one core.
const AT_A_TIME: usize = 2;

static RUNNING: Mutex<usize> = Mutex::new(0);
static ENDED: Condvar = Condvar::new();

/// Runs `meshkit-chaos` once a slot is free.
fn chaos(arguments: &[&str]) -> Output {
    let running = RUNNING.lock().unwrap_or_else(PoisonError::into_inner);
    let mut running = ENDED
        .wait_while(running, |running| *running >= AT_A_TIME)
        .unwrap_or_else(PoisonError::into_inner);
    *running += 1;
    drop(running);
    let mut command = Command::new(env!("CARGO_BIN_EXE_meshkit-chaos"));
    let output = command.args(arguments).stdin(Stdio::null()).output();
    *RUNNING.lock().unwrap_or_else(PoisonError::into_inner) -= 1;
    ENDED.notify_one();
    output.unwrap_or_else(|error| panic!("the program could not be started: {error}"))
}

fn text(output: &Output) -> String {
    format!(
        "{}{}",
        String::from_utf8_lossy(&output.stdout),
        String::from_utf8_lossy(&output.stderr)
    )
}
