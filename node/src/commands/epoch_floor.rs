//! The flag and the messages for the epoch of a restored or recovered mesh.

use clap::Args;
use statemachine::Epoch;

use crate::commands::printing::println;
use crate::machine::clock::wall_ms;
use crate::offline::new_history::time_to_pass;

/// The highest floor. All later epochs stay below 2^53, so that a JSON number holds them exactly.
const FLOOR_MAX: u64 = 1 << 52;

/// The flag that `restore` and `recover` share.
#[derive(Debug, Args)]
pub(crate) struct EpochFloor {
    /// Make the new epoch higher than this one. Needed only if a clock is or was wrong: the epoch is at least the time
    /// in milliseconds since 1970.
    #[arg(long, value_name = "EPOCH", value_parser = clap::value_parser!(u64).range(..=FLOOR_MAX))]
    pub epoch_above: Option<u64>,
}

/// Asks the operator to check the clock that the epoch is taken from. A fenced cluster gets its epoch later.
pub(crate) fn print_clock(now_ms: u64, is_fenced: bool) {
    if !is_fenced {
        println!(
            "The new epoch depends on this machine's clock. Check it: {}.",
            api_records::time(now_ms)
        );
    }
}

/// Waits until the clock has passed a new epoch, so that the next restore gets a higher one. Warns if that takes long.
pub(crate) fn wait_for_clock(epoch: Epoch) {
    match time_to_pass(epoch, wall_ms()) {
        Some(time) => std::thread::sleep(time),
        None => println!(
            "WARNING: epoch {epoch} is ahead of this machine's clock. Write it down: a later restore or recovery needs \
             --epoch-above with the highest epoch in use."
        ),
    }
}
