//! Polls for a condition with a timeout.

use std::thread::sleep;
use std::time::{Duration, Instant};

use crate::{Error, watchdog};

/// A timeout that covers an election on a slow machine.
pub const SOON: Duration = Duration::from_secs(30);

const PAUSE_MIN: Duration = Duration::from_millis(25);
const PAUSE_MAX: Duration = Duration::from_millis(250);

/// Polls until `condition` returns true.
///
/// # Errors
/// `timeout` expires. The error includes `description`.
pub fn wait_until(timeout: Duration, description: &str, mut condition: impl FnMut() -> bool) -> Result<(), Error> {
    wait_for(timeout, description, || condition().then_some(()))
}

/// Polls until `poll` returns a value, and returns that value.
///
/// # Errors
/// `timeout` expires. The error includes `description`.
pub fn wait_for<T>(timeout: Duration, description: &str, mut poll: impl FnMut() -> Option<T>) -> Result<T, Error> {
    let start = Instant::now();
    loop {
        let poll_start = Instant::now();
        if let Some(value) = poll() {
            return Ok(value);
        }
        watchdog::assert_none_exited();
        if start.elapsed() >= timeout {
            return Err(Error::new(format!(
                "timed out after {timeout:?} waiting for {description}"
            )));
        }
        // In a long wait, a costly poll, such as a run of `mesh`, must leave processor time to other tests.
        let pause = (poll_start.elapsed() * 3).min(start.elapsed() / 10);
        sleep(pause.clamp(PAUSE_MIN, PAUSE_MAX));
    }
}
