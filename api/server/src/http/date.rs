//! The `Date` header of HTTP/2 and HTTP/3 responses. Over HTTP/1.1, hyper adds it.

use http::HeaderValue;
use jiff::{Timestamp, fmt::rfc2822::DateTimePrinter};

/// Formats a Unix time as in RFC 9110, section 5.6.7. Returns `None` after the year 9999.
pub(super) fn header_value(wall_ms: u64) -> Option<HeaderValue> {
    let time = Timestamp::from_millisecond(wall_ms.try_into().ok()?).ok()?;
    let text = DateTimePrinter::new().timestamp_to_rfc9110_string(&time).ok()?;
    text.try_into().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn date_matches_the_example_of_rfc_9110() {
        assert_eq!(header_value(784_111_777_999).unwrap(), "Sun, 06 Nov 1994 08:49:37 GMT");
    }
}
