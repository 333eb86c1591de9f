//! The parsers of durations in flags.

use std::time::Duration;

/// Requests wait for most of these times.
const WAIT_MAX: Duration = Duration::from_secs(3_600);

pub(crate) fn duration(text: &str) -> Result<Duration, String> {
    match period(text)? {
        duration if duration <= WAIT_MAX => Ok(duration),
        _ => Err("give at most 1h".to_owned()),
    }
}

/// Parses a duration for which no request waits.
pub(crate) fn period(text: &str) -> Result<Duration, String> {
    api_input::duration::parse(text).map_err(|error| error.to_string())
}

pub(crate) fn positive_duration(text: &str) -> Result<Duration, String> {
    duration(text).and_then(positive)
}

pub(crate) fn positive_period(text: &str) -> Result<Duration, String> {
    period(text).and_then(positive)
}

fn positive(duration: Duration) -> Result<Duration, String> {
    match duration.is_zero() {
        true => Err("give more than 0".to_owned()),
        false => Ok(duration),
    }
}
