//! Polls for a condition with a timeout.

use std::thread::sleep;
use std::time::{Duration, Instant};

use crate::Error;

const POLL_INTERVAL: Duration = Duration::from_millis(25);

/// Polls until `condition` returns true.
///
/// # Errors
/// The timeout `within` expires. The error names `what`.
pub fn wait_until(within: Duration, what: &str, mut condition: impl FnMut() -> bool) -> Result<(), Error> {
    wait_for(within, what, || condition().then_some(()))
}

/// Polls until `poll` returns a value, and returns that value.
///
/// # Errors
/// The timeout `within` expires. The error names `what`.
pub fn wait_for<T>(within: Duration, what: &str, mut poll: impl FnMut() -> Option<T>) -> Result<T, Error> {
    let start = Instant::now();
    loop {
        if let Some(found) = poll() {
            return Ok(found);
        }
        if start.elapsed() >= within {
            return Err(Error::new(format!("timed out after {within:?} waiting for {what}")));
        }
        sleep(POLL_INTERVAL);
    }
}
