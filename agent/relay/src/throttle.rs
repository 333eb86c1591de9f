//! Limits the rate of repeated lines in the log.

use std::time::{Duration, Instant};

use parking_lot::Mutex;

const REPEAT_EVERY: Duration = Duration::from_secs(5);

/// Limits the rate of one kind of line. It holds the time of the last one, and the number skipped since.
#[derive(Default)]
pub struct Throttle(Mutex<(Option<Instant>, u64)>);

impl Throttle {
    /// Returns a throttle that admits the first line.
    pub const fn new() -> Self {
        Self(Mutex::new((None, 0)))
    }

    /// Returns the number of skipped lines, if the next one may be written.
    pub fn admit(&self) -> Option<u64> {
        let (written, skipped) = &mut *self.0.lock();
        if written.is_some_and(|time| time.elapsed() < REPEAT_EVERY) {
            *skipped += 1;
            return None;
        }
        *written = Some(Instant::now());
        Some(std::mem::take(skipped))
    }
}
