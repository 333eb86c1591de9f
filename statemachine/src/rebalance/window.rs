//! Maintenance windows: weekly time ranges in UTC.

const MINUTE_MS: u64 = 60_000;
const DAY_MINUTES: u64 = 24 * 60;
const WEEK_MINUTES: u64 = 7 * DAY_MINUTES;
/// 1 January 1970 was a Thursday.
const EPOCH_MINUTE: u64 = 3 * DAY_MINUTES;
const DAYS: [&str; 7] = ["mon", "tue", "wed", "thu", "fri", "sat", "sun"];
const TEXT_BYTES_MAX: usize = 256;

/// Weekly time ranges in UTC, such as `Mon-Fri 22:00-06:00; Sat,Sun`. The default is always open.
///
/// A range has days, times, or both. If it ends before it begins, it ends on the next day.
#[derive(Debug, Default, Clone, PartialEq, Eq)]
pub struct Window {
    /// Start in minutes since Monday 00:00, and length in minutes.
    spans: Vec<(u64, u64)>,
}

impl Window {
    /// Parses a window. An empty text and `always` are always open.
    ///
    /// # Errors
    /// A sentence that names the malformed range and shows the form.
    pub fn parse(text: &str) -> Result<Self, String> {
        if text.len() > TEXT_BYTES_MAX {
            return Err(format!("{} bytes are over the limit of {TEXT_BYTES_MAX}", text.len()));
        }
        let mut spans = Vec::new();
        if text.is_empty() || text.eq_ignore_ascii_case("always") {
            return Ok(Self { spans });
        }
        for range in text.split(';') {
            spans.extend(parse_range(&range.to_ascii_lowercase()).ok_or_else(|| {
                let shown = range.trim_matches(' ').escape_default();
                format!(
                    "`{shown}` is not a weekly range: write days and UTC times, as in `Mon-Fri 22:00-06:00; Sat,Sun`"
                )
            })?);
        }
        Ok(Self { spans })
    }

    /// Returns true if the window is open at a wall clock time, in ms since 1970.
    #[must_use]
    pub fn is_open(&self, wall_ms: u64) -> bool {
        self.opens_at(wall_ms) == wall_ms
    }

    /// Returns the first time from `wall_ms` on at which the window is open.
    #[must_use]
    pub fn opens_at(&self, wall_ms: u64) -> u64 {
        let minute = wall_ms / MINUTE_MS;
        let next = |(start, length): &(u64, u64)| {
            let since_start = (minute + EPOCH_MINUTE + WEEK_MINUTES - start) % WEEK_MINUTES;
            match since_start < *length {
                true => wall_ms,
                false => (minute + WEEK_MINUTES - since_start).saturating_mul(MINUTE_MS),
            }
        };
        self.spans.iter().map(next).min().unwrap_or(wall_ms)
    }
}

fn parse_range(text: &str) -> Option<Vec<(u64, u64)>> {
    let text = text.trim_matches(' ');
    let text = text.strip_suffix(" utc").unwrap_or(text);
    let (days, times) = match text.find(|letter: char| letter.is_ascii_digit()) {
        Some(0) => ("mon-sun", text),
        Some(digit) => text.split_at(digit),
        None => (text, "00:00-24:00"),
    };
    let (start, end) = times.split_once('-')?;
    let (start, end) = (parse_time(start)?, parse_time(end)?);
    if start == end || start == DAY_MINUTES {
        return None;
    }
    let length = if start < end {
        end - start
    } else {
        end + DAY_MINUTES - start
    };
    let mut spans = Vec::new();
    for run in days.split(',') {
        let (first, last) = run.split_once('-').unwrap_or((run, run));
        let (first, last) = (parse_day(first)?, parse_day(last)?);
        let days = first..=first + (last + 7 - first) % 7;
        spans.extend(days.map(|day| (day % 7 * DAY_MINUTES + start, length)));
    }
    Some(spans)
}

fn parse_day(text: &str) -> Option<u64> {
    DAYS.iter()
        .position(|day| *day == text.trim_matches(' '))
        .map(|day| day as u64)
}

/// Parses `HH:MM` to minutes since midnight.
fn parse_time(text: &str) -> Option<u64> {
    let (hours, minutes) = text
        .trim_matches(' ')
        .split_once(':')
        .filter(|(_, minutes)| minutes.len() == 2)?;
    let (hours, minutes) = (hours.parse::<u8>().ok()?, minutes.parse::<u8>().ok()?);
    let time = u64::from(hours) * 60 + u64::from(minutes);
    (minutes < 60 && time <= DAY_MINUTES).then_some(time)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns a time in the week that began on Monday, 1 January 2024.
    fn at(day: u64, hour: u64) -> u64 {
        1_704_067_200_000 + (day * 24 + hour) * 3_600_000
    }

    #[test]
    fn range_past_midnight_belongs_to_the_day_on_which_it_begins() {
        let window = Window::parse("Mon-Fri 22:00-06:00").unwrap();
        assert!(window.is_open(at(0, 22)) && window.is_open(at(5, 6) - 1));
        assert_eq!(window.opens_at(at(0, 3) + 1), at(0, 22));
        assert_eq!(window.opens_at(at(5, 6)), at(7, 22));
    }

    #[test]
    fn days_and_times_are_optional_and_wrap_around_the_week() {
        let window = Window::parse("sat-MON, Wed; 2:00 - 3:00 UTC").unwrap();
        let open_at = |hour| (0..7).filter(|day| window.is_open(at(*day, hour))).collect::<Vec<_>>();
        assert_eq!(open_at(12), [0, 2, 5, 6]);
        assert_eq!(open_at(2).len(), 7);
        assert!(Window::parse("Sun 23:00-01:00").unwrap().is_open(at(0, 0)));
        assert!(Window::parse("always").unwrap().is_open(at(3, 4)));
    }

    #[test]
    fn malformed_windows_are_refused() {
        let long = ["Mon"; 100].join(",");
        for text in [
            ";",
            "Mo",
            "Mon\n",
            "Mon 22:00",
            "10:00-10:00",
            "24:00-01:00",
            "1:00-24:01",
            "1:60-3:00",
            "ä1",
            "0 2 * * *",
            &long,
        ] {
            assert!(Window::parse(text).is_err(), "{text}");
        }
    }
}
