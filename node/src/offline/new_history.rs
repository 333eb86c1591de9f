//! Chooses the epoch of a restored or recovered mesh, and the lease that it waits for before it grants its own.
//!
//! The copy of the mesh does not know the epochs that were used after it was made. None of them is above the wall clock
//! in milliseconds, so the clock is the floor. An operator can name a higher one.
//!
//! The copy also does not know if a lease was raised after it was made, or which peers joined since.
//! The default is therefore the maximum of that setting. An operator can name a shorter lease.

use std::time::Duration;

use api_input::duration::humanize_ms;
use raft::single::RecoveryRequest;
use statemachine::presence::Terms;
use statemachine::record::Settings;
use statemachine::{Epoch, MeshState, Origin, TimelineId};

use super::usage_error;
use crate::exit::Failure;

/// The most that a new epoch can be ahead of the clock, because it is rounded up to a cluster's slot.
const ROUNDING_MS: u64 = 4_000;
/// The most that the clock may be behind the copy's last write, which another machine's clock has stamped.
const SKEW_MS: u64 = 60_000;

/// The operator's knowledge of the lost history.
#[derive(Debug, Clone, Copy, Default)]
pub struct LostHistory {
    /// `--epoch-above`
    pub epoch_above: Option<u64>,
    /// `--longest-lease`
    pub longest_lease_ms: Option<u64>,
}

/// The bounds that separate a new history from the lost one.
#[derive(Debug, Clone, Copy)]
pub struct NewHistory {
    /// The next epoch is above this one.
    pub epoch_floor: Epoch,
    /// The longest lease of the lost history.
    pub lost_lease_ms: u64,
}

impl NewHistory {
    /// Chooses the bounds. A cluster that starts fenced gets only the operator's floor: its promotion reads the clock.
    ///
    /// # Errors
    /// Exit 2 if the copy proves the clock wrong and no floor is named. Also exit 2 for a shorter lease than the copy's.
    pub fn choose(copy: &MeshState, is_fenced: bool, lost: LostHistory, now_ms: u64) -> Result<Self, Failure> {
        let named = match lost.epoch_above {
            Some(named) => named,
            None => check_clock(now_ms, copy.epoch(), copy.stamp().wall_ms).map(|()| 0)?,
        };
        Ok(Self {
            epoch_floor: Epoch(if is_fenced { named } else { named.max(now_ms) }),
            lost_lease_ms: lost_lease_ms(lost.longest_lease_ms, copy.settings(), is_fenced)?,
        })
    }

    /// Returns the request that begins this history. The id of its timeline is made from `random`.
    #[must_use]
    pub fn request(self, origin: Origin, random: u128, wall_ms: u64) -> RecoveryRequest {
        RecoveryRequest {
            origin,
            timeline: TimelineId(random).with_lost_lease(self.lost_lease_ms),
            wall_ms,
            epoch_floor: self.epoch_floor,
        }
    }
}

/// Returns the time until the clock has passed a new epoch, after which the next restore gets a higher one.
/// Returns `None` if the epoch is too far ahead to wait for.
#[must_use]
pub fn time_to_pass(epoch: Epoch, now_ms: u64) -> Option<Duration> {
    let ahead_ms = epoch.0.saturating_sub(now_ms);
    (ahead_ms <= ROUNDING_MS).then(|| Duration::from_millis(ahead_ms + 1))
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
    Err(usage_error(why))
}

fn lost_lease_ms(named_ms: Option<u64>, copy: &Settings, is_fenced: bool) -> Result<u64, Failure> {
    match named_ms.filter(|_| !is_fenced) {
        None => Ok(Terms::lease_max_ms()),
        Some(named_ms) if named_ms < copy.presence_lease_ms => Err(usage_error(format!(
            "cannot use --longest-lease {}: the mesh's `presence.lease` was {}. Name at least that, or leave the flag out",
            flag_value(named_ms),
            humanize_ms(copy.presence_lease_ms)
        ))),
        Some(named_ms) => Ok(named_ms),
    }
}

/// Formats a lease as one shell word.
pub(crate) fn flag_value(lease_ms: u64) -> String {
    match lease_ms % 1000 {
        0 => format!("{}s", lease_ms / 1000),
        _ => format!("{lease_ms}ms"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lost_lease_is_the_maximum_unless_the_operator_names_one_that_the_copy_allows() {
        for (longest_lease, is_fenced, chosen) in [
            (None, false, Some(60_000)),
            (Some(10_000), false, Some(10_000)),
            (Some(25_000), false, Some(25_000)),
            (Some(9_999), false, None),
            (Some(10_000), true, Some(60_000)),
        ] {
            let result = lost_lease_ms(longest_lease, &Settings::default(), is_fenced);
            assert_eq!(result.ok(), chosen, "{longest_lease:?}, fenced: {is_fenced}");
        }
    }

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
