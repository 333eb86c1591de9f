//! Durations as people write them: `500ms`, `20s`, `1h30m`, `90 min`, `2 days`, `PT1H`.

use std::{ops::RangeInclusive, time::Duration};

use jiff::{Span, SpanRelativeTo};

/// The units of the compact form, with their lengths in milliseconds.
const UNITS: [(&str, u64); 5] = [
    ("d", 86_400_000),
    ("h", 3_600_000),
    ("m", 60_000),
    ("s", 1_000),
    ("ms", 1),
];

/// The reason why a text is not a duration.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ParseError {
    /// The text is empty.
    #[error("a duration is empty; write a number and a unit, such as 20s or 1m30s")]
    Empty,
    /// A number is not followed by `ms`, `s`, `m`, `h` or `d`.
    #[error("`{0}` has no unit; write ms, s, m, h or d after each number, such as 20s or 1m30s")]
    NoUnit(String),
    /// The text contains something other than numbers and units.
    #[error("`{0}` is not a duration; write numbers with units, such as 500ms, 20s or 1m30s")]
    Malformed(String),
    /// The duration exceeds the maximum.
    #[error("`{0}` is too long; at most 365d")]
    TooLong(String),
}

/// Parses a duration to whole milliseconds. `0` alone needs no unit. Months and years have no fixed length and are refused.
///
/// # Errors
/// [`ParseError`], which shows the valid form.
pub fn parse(text: &str) -> Result<Duration, ParseError> {
    let text = text.trim();
    match parse_compact(text) {
        Err(ParseError::Malformed(_)) => parse_words(text).ok_or_else(|| ParseError::Malformed(text.to_owned())),
        other => other,
    }
}

/// Parses a sum of whole numbers with units `ms`, `s`, `m`, `h` and `d`, in any order.
fn parse_compact(text: &str) -> Result<Duration, ParseError> {
    if text.is_empty() {
        return Err(ParseError::Empty);
    }
    if text == "0" {
        return Ok(Duration::ZERO);
    }
    let malformed = || ParseError::Malformed(text.to_owned());
    let too_long = || ParseError::TooLong(text.to_owned());
    let mut rest = text;
    let mut total_ms: u64 = 0;
    while !rest.is_empty() {
        let digits = rest.bytes().take_while(u8::is_ascii_digit).count();
        let (number, after) = rest.split_at(digits);
        let letters = after.bytes().take_while(u8::is_ascii_alphabetic).count();
        let (unit, after) = after.split_at(letters);
        if number.is_empty() {
            return Err(malformed());
        }
        let unit_ms: u64 = match unit {
            "ms" => 1,
            "s" => 1_000,
            "m" => 60_000,
            "h" => 3_600_000,
            "d" => 86_400_000,
            "" if after.is_empty() => return Err(ParseError::NoUnit(text.to_owned())),
            _ => return Err(malformed()),
        };
        let number: u64 = number.parse().map_err(|_| too_long())?;
        total_ms = number
            .checked_mul(unit_ms)
            .and_then(|ms| total_ms.checked_add(ms))
            .ok_or_else(too_long)?;
        rest = after;
    }
    Ok(Duration::from_millis(total_ms))
}

/// Parses unit words, blanks, fractions and ISO 8601. Returns `None` if the duration is negative or not whole
/// milliseconds.
fn parse_words(text: &str) -> Option<Duration> {
    // `5M` is ambiguous: months or minutes.
    let is_month = text
        .char_indices()
        .any(|(at, c)| c == 'M' && !text[at + 1..].starts_with(char::is_alphabetic));
    let span: Span = match text.parse() {
        Ok(span) => span,
        Err(_) if is_month => return None,
        Err(_) => text.to_ascii_lowercase().parse().ok()?,
    };
    let length = span.to_duration(SpanRelativeTo::days_are_24_hours()).ok()?;
    let length = Duration::try_from(length).ok()?;
    (length.subsec_nanos() % 1_000_000 == 0).then_some(length)
}

/// Returns the refusal of a number that lacks its unit. It offers each unit that puts the number into `allowed_ms`.
#[must_use]
pub fn ask_for_unit(number: u64, allowed_ms: &RangeInclusive<u64>) -> String {
    let fitting = UNITS
        .iter()
        .filter(|(_, size)| number.checked_mul(*size).is_some_and(|ms| allowed_ms.contains(&ms)));
    let spellings: Vec<String> = fitting.map(|(unit, _)| format!("{number}{unit}")).collect();

    let advice = match spellings.as_slice() {
        [] => {
            let [min, max] = [allowed_ms.start(), allowed_ms.end()].map(|ms| format(Duration::from_millis(*ms)));
            format!("a duration from {min} to {max}")
        }
        [only] => only.clone(),
        [others @ .., last] => format!("{} or {last}", others.join(", ")),
    };
    format!("`{number}` has no unit: write {advice}")
}

/// Formats a duration without blanks, as it can be typed: `1h30m`. Whole milliseconds are kept.
#[must_use]
pub fn format(duration: Duration) -> String {
    let mut ms = whole_ms(duration);
    if ms == 0 {
        return "0s".to_owned();
    }
    let mut out = String::new();
    for (unit, size) in UNITS {
        if ms >= size {
            out.push_str(&(ms / size).to_string());
            out.push_str(unit);
            ms %= size;
        }
    }
    out
}

/// Formats a duration for people to read: `3.6 s`, `1 h 30 min`. Whole milliseconds are kept.
#[must_use]
pub fn humanize(duration: Duration) -> String {
    let ms = whole_ms(duration);
    if (1..1_000).contains(&ms) {
        return format!("{ms} ms");
    }
    let mut parts = Vec::new();
    let mut left = ms;
    for (unit, size) in [("d", 86_400_000), ("h", 3_600_000), ("min", 60_000)] {
        if left >= size {
            parts.push(format!("{} {unit}", left / size));
            left %= size;
        }
    }
    if left > 0 || parts.is_empty() {
        let seconds = format!("{}.{:03}", left / 1_000, left % 1_000);
        parts.push(format!("{} s", seconds.trim_end_matches('0').trim_end_matches('.')));
    }
    parts.join(" ")
}

/// Formats milliseconds as [`humanize`] does: 900000 is `15 min`.
#[must_use]
pub fn humanize_ms(ms: u64) -> String {
    humanize(Duration::from_millis(ms))
}

fn whole_ms(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn spellings_that_people_type_are_read() {
        for (text, ms) in [
            ("20s", 20_000),
            ("1m30s", 90_000),
            ("30s1m", 90_000),
            ("500ms", 500),
            ("2.5s", 2_500),
            ("1m2.5s", 62_500),
            ("1.500000000s", 1_500),
            ("2h", 7_200_000),
            ("1d1h", 90_000_000),
            ("0", 0),
            (" 5s ", 5_000),
            ("1h30m", 5_400_000),
            ("1 h", 3_600_000),
            ("90 min", 5_400_000),
            ("2 days", 172_800_000),
            ("2 Days", 172_800_000),
            ("1 week", 604_800_000),
            ("PT1H", 3_600_000),
            ("PT30M", 1_800_000),
            ("P1DT2H", 93_600_000),
            ("1.5h", 5_400_000),
            ("3.6 s", 3_600),
            ("1 h 30 min", 5_400_000),
            ("2H", 7_200_000),
        ] {
            assert_eq!(parse(text), Ok(Duration::from_millis(ms)), "{text}");
        }
    }

    #[test]
    fn invalid_durations_are_rejected() {
        assert_eq!(parse(""), Err(ParseError::Empty));
        assert_eq!(parse("20"), Err(ParseError::NoUnit("20".into())));
        for text in [
            "s", "-1s", "-PT1H", "1h ago", "ä", "1µs", "5x", "5M", "1 month", "1y", "1,5", "5 5", "1:30",
        ] {
            std::assert_matches!(parse(text), Err(ParseError::Malformed(_)), "{text}");
        }
        for text in ["99999999999999999999s", "18446744073709551615h"] {
            std::assert_matches!(parse(text), Err(ParseError::TooLong(_)), "{text}");
        }
    }

    #[test]
    fn number_without_a_unit_is_offered_the_units_that_fit() {
        for (number, allowed_ms, advice) in [
            (90, 0..=315_360_000_000, "90d, 90h, 90m, 90s or 90ms"),
            (31_536_000, 0..=315_360_000_000, "31536000s or 31536000ms"),
            (10, 1_000..=60_000, "10s"),
            (u64::MAX, 1_000..=60_000, "a duration from 1s to 1m"),
        ] {
            let expected = format!("`{number}` has no unit: write {advice}");
            assert_eq!(ask_for_unit(number, &allowed_ms), expected);
        }
    }

    #[test]
    fn written_durations_read_back() {
        for (ms, typed, spelt) in [
            (0, "0s", "0 s"),
            (1, "1ms", "1 ms"),
            (999, "999ms", "999 ms"),
            (3_600, "3s600ms", "3.6 s"),
            (900_000, "15m", "15 min"),
            (61_001, "1m1s1ms", "1 min 1.001 s"),
            (60_500, "1m500ms", "1 min 0.5 s"),
            (604_800_000, "7d", "7 d"),
            (90_061_010, "1d1h1m1s10ms", "1 d 1 h 1 min 1.01 s"),
        ] {
            let duration = Duration::from_millis(ms);
            assert_eq!((format(duration).as_str(), humanize(duration).as_str()), (typed, spelt));
            assert_eq!((parse(typed), parse(spelt)), (Ok(duration), Ok(duration)));
        }
    }
}
