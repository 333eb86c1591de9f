//! Wording for certificates and tokens that are used outside their period of validity. Times are seconds since 1970.

use std::time::Duration;

use jiff::Timestamp;

use crate::duration;

/// Formats a time as in RFC 3339: `2026-03-01T12:00:00Z`.
#[must_use]
pub fn date(unix_s: u64) -> String {
    let time = i64::try_from(unix_s).ok().and_then(|s| Timestamp::from_second(s).ok());
    time.map_or_else(|| "a date after the year 9999".to_owned(), |time| time.to_string())
}

/// Returns `expired on 2026-03-01T12:00:00Z (3 d ago)`.
#[must_use]
pub fn expired(not_after_s: u64, now_s: u64) -> String {
    let ago = format_rounded(now_s.saturating_sub(not_after_s));
    format!("expired on {} ({ago} ago)", date(not_after_s))
}

/// Returns `expires on 2026-03-01T12:00:00Z (in 3 d)`.
#[must_use]
pub fn expires(not_after_s: u64, now_s: u64) -> String {
    let left = format_rounded(not_after_s.saturating_sub(now_s));
    format!("expires on {} (in {left})", date(not_after_s))
}

/// Returns `is not valid before 2026-03-01T12:00:00Z (in 5 min)`.
#[must_use]
pub fn not_yet_valid(not_before_s: u64, now_s: u64) -> String {
    let wait = format_rounded(not_before_s.saturating_sub(now_s));
    format!("is not valid before {} (in {wait})", date(not_before_s))
}

/// Rounds down to the largest unit that fits twice.
fn format_rounded(seconds: u64) -> String {
    let unit = [86_400, 3_600, 60].into_iter().find(|unit| seconds >= 2 * unit);
    duration::humanize(Duration::from_secs(seconds - seconds % unit.unwrap_or(1)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn messages_have_the_date_and_the_distance() {
        let at = 1_772_366_400;
        assert_eq!(expired(at, at + 270_000), "expired on 2026-03-01T12:00:00Z (3 d ago)");
        assert_eq!(
            not_yet_valid(at, at - 310),
            "is not valid before 2026-03-01T12:00:00Z (in 5 min)"
        );
        assert_eq!(date(u64::MAX), "a date after the year 9999");
    }
}
