//! The flag `--lease`, taken by `create` and `policy`.

use std::time::Duration;

use api_client::duration;

/// Parses a lease. `default` becomes zero, with which a namespace follows `presence.lease`.
pub fn parse(text: &str) -> Result<Duration, String> {
    if text.trim() == "default" {
        return Ok(Duration::ZERO);
    }
    let lease = duration::parse(text).map_err(|error| error.to_string())?;
    if !(Duration::from_secs(1)..=Duration::from_secs(60)).contains(&lease) {
        return Err("give a lease from 1s to 60s, or `default`".to_owned());
    }
    Ok(lease)
}
