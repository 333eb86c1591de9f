//! Evaluates a disk measurement against the thresholds. Does no I/O.

use raft::DiskSpace;

use super::Space;
use crate::config::sections::Storage;

/// The low-space thresholds and the size of the reserve.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Thresholds {
    /// Below this many free bytes, mutations are rejected.
    pub soft_bytes: u64,
    /// The soft mark in percent of the disk. The larger of this and `soft_bytes` applies.
    pub soft_percent: u64,
    /// Below this many free bytes, the reserve is released.
    pub hard_bytes: u64,
    /// Size of the reserve.
    pub ballast_bytes: u64,
}

/// The action to take on the reserve.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BallastAction {
    /// Leave it unchanged.
    Keep,
    /// Release its space.
    Release,
    /// Resize it to the configured size.
    Resize,
}

impl Thresholds {
    /// Returns the configured thresholds.
    pub fn of(storage: &Storage) -> Self {
        Self {
            soft_bytes: storage.disk_soft_bytes,
            soft_percent: storage.disk_soft_percent,
            hard_bytes: storage.disk_hard_bytes,
            ballast_bytes: storage.ballast_bytes,
        }
    }

    pub(crate) fn soft_threshold(&self, total_bytes: u64) -> u64 {
        self.soft_bytes
            .max((total_bytes / 100).saturating_mul(self.soft_percent))
    }
}

/// Evaluates a measurement.
///
/// Bytes missing from the reserve do not count as free, or releasing it would look like recovered space. A low-space
/// condition lasts until the free space is 25 % above the mark.
pub fn evaluate(marks: &Thresholds, space: Space, reserved_bytes: u64, was_short: bool) -> (DiskSpace, BallastAction) {
    let mark = marks.soft_threshold(space.total_bytes);
    let missing = marks.ballast_bytes.saturating_sub(reserved_bytes);
    let free = space.free_bytes.saturating_sub(missing);
    let required = if was_short { mark.saturating_add(mark / 4) } else { mark };
    let short = free < required;
    let reserve = if reserved_bytes > 0 && space.free_bytes < marks.hard_bytes {
        BallastAction::Release
    } else if reserved_bytes != marks.ballast_bytes && !short {
        BallastAction::Resize
    } else {
        BallastAction::Keep
    };
    let space = DiskSpace {
        free_bytes: free,
        min_free_bytes: mark,
        is_low: short,
        is_exhausted: space.free_bytes.saturating_add(reserved_bytes) < marks.hard_bytes / 2,
    };
    (space, reserve)
}

#[cfg(test)]
mod tests {
    use super::*;

    const MARKS: Thresholds = Thresholds {
        soft_bytes: 400,
        soft_percent: 1,
        hard_bytes: 100,
        ballast_bytes: 50,
    };

    fn at(free_bytes: u64, reserved: u64, was_short: bool) -> (bool, BallastAction) {
        let space = Space {
            free_bytes,
            total_bytes: 10_000,
        };
        let (found, reserve) = evaluate(&MARKS, space, reserved, was_short);
        (found.is_low, reserve)
    }

    #[test]
    fn thresholds_apply_with_hysteresis_as_disk_fills_and_empties() {
        assert_eq!(at(5_000, 0, false), (false, BallastAction::Resize));
        assert_eq!(at(400, 50, false), (false, BallastAction::Keep));
        assert_eq!(at(399, 50, false), (true, BallastAction::Keep));
        assert_eq!(at(100, 50, true), (true, BallastAction::Keep));
        assert_eq!(at(99, 50, true), (true, BallastAction::Release));
        // The released ballast does not count as recovered space.
        assert_eq!(at(149, 0, true), (true, BallastAction::Keep));
        assert_eq!(at(449, 50, true), (true, BallastAction::Keep));
        assert_eq!(at(549, 0, true), (true, BallastAction::Keep));
        assert_eq!(at(550, 0, true), (false, BallastAction::Resize));
        assert_eq!(at(500, 50, true), (false, BallastAction::Keep));
    }

    #[test]
    fn disk_is_exhausted_below_half_the_hard_mark_counting_the_ballast() {
        let is_exhausted = |free_bytes, reserved| {
            let total_bytes = 10_000;
            evaluate(
                &MARKS,
                Space {
                    free_bytes,
                    total_bytes,
                },
                reserved,
                true,
            )
            .0
            .is_exhausted
        };
        assert!(!is_exhausted(0, 50) && !is_exhausted(50, 0) && is_exhausted(49, 0));
    }

    #[test]
    fn larger_mark_applies_and_ballast_is_resized() {
        let large = Space {
            free_bytes: 900,
            total_bytes: 100_000,
        };
        assert!(
            evaluate(&MARKS, large, 50, false).0.is_low,
            "one percent of it is more than 400"
        );
        assert_eq!(at(5_000, 70, false), (false, BallastAction::Resize));
        let none = Thresholds {
            ballast_bytes: 0,
            ..MARKS
        };
        let space = Space {
            free_bytes: 5_000,
            total_bytes: 10_000,
        };
        assert_eq!(evaluate(&none, space, 0, false).1, BallastAction::Keep);
    }
}
