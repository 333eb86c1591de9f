//! Chooses the floor for the epoch of a restored or recovered mesh.
//!
//! The copy of the mesh does not know the epochs that were used after it was made. None of them is above the wall clock
//! in milliseconds, so the clock is the floor. An operator can name a higher one.

use std::time::Duration;

use clap::Args;
use statemachine::{Epoch, MeshState};

use crate::commands::printing::println;
use crate::exit::{Exit, Failure};
use crate::machine::clock::wall_ms;

/// The highest floor. All later epochs stay below 2^53, so that a JSON number holds them exactly.
const FLOOR_MAX: u64 = 1 << 52;
/// The most that a new epoch can be ahead of the clock, because it is rounded up to a cluster's slot.
const ROUNDING_MS: u64 = 4_000;
/// The most that the clock may be behind the copy's last write, which another machine's clock has stamped.
const SKEW_MS: u64 = 60_000;

/// The flag that `restore` and `recover` share.
#[derive(Debug, Args)]
pub(crate) struct EpochFloor {
    /// Make the new epoch higher than this one. Needed only if a clock is or was wrong: the epoch is at least the time
    /// in milliseconds since 1970.
    #[arg(long, value_name = "EPOCH", value_parser = clap::value_parser!(u64).range(..=FLOOR_MAX))]
    epoch_above: Option<u64>,
}

impl EpochFloor {
    /// Returns the floor. A cluster that starts fenced gets only the operator's: its promotion reads the clock.
    ///
    /// # Errors
    /// Exit 2 if the copy proves the clock wrong, and the operator has named no floor.
    pub(crate) fn choose(&self, copy: &MeshState, is_fenced: bool) -> Result<Epoch, Failure> {
        let now_ms = wall_ms();
        let named = match self.epoch_above {
            Some(named) => named,
            None => check_clock(now_ms, copy.epoch(), copy.stamp().wall_ms).map(|()| 0)?,
        };
        if is_fenced {
            return Ok(Epoch(named));
        }
        println!(
            "The new epoch depends on this machine's clock. Check it: {}.",
            api_records::time(now_ms)
        );
        Ok(Epoch(named.max(now_ms)))
    }
}

fn check_clock(now_ms: u64, epoch: Epoch, written_ms: u64) -> Result<(), Failure> {
    let evidence = if written_ms > now_ms.saturating_add(SKEW_MS) {
        format!("is {} s behind the mesh's last write", (written_ms - now_ms) / 1000)
    } else if epoch.0 > now_ms.saturating_add(ROUNDING_MS) {
        format!("is behind the mesh's epoch {epoch}")
    } else {
        return Ok(());
    };
    let why = format!(
        "cannot choose an unused epoch: this machine's clock ({}) {evidence}. Set the clock, or name the highest epoch \
         that the mesh has ever used with --epoch-above",
        api_records::time(now_ms)
    );
    Err(Failure::new(Exit::Config, why))
}

/// Waits until the clock has passed a new epoch, so that the next restore gets a higher one. Warns if that takes long.
pub(crate) fn wait_for_clock(epoch: Epoch) {
    match epoch.0.saturating_sub(wall_ms()) {
        ahead_ms @ ..=ROUNDING_MS => std::thread::sleep(Duration::from_millis(ahead_ms + 1)),
        _ => println!(
            "WARNING: epoch {epoch} is ahead of this machine's clock. Write it down: a later restore or recovery needs \
             --epoch-above with the highest epoch in use."
        ),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn clock_behind_the_last_write_or_the_epoch_is_refused() {
        let now_ms = 1_800_000_000_000;
        for (epoch, written_ms, refusal) in [
            (1, 0, None),
            (now_ms + ROUNDING_MS, now_ms + SKEW_MS, None),
            (1, now_ms + 3_600_000, Some("3600 s behind the mesh's last write")),
            (now_ms + ROUNDING_MS + 1, now_ms, Some("behind the mesh's epoch")),
        ] {
            match (check_clock(now_ms, Epoch(epoch), written_ms), refusal) {
                (Ok(()), None) => {}
                (Err(failure), Some(why)) => assert!(failure.message.contains(why), "{failure}"),
                (result, _) => panic!("epoch {epoch}, written at {written_ms}: {result:?}"),
            }
        }
    }
}
