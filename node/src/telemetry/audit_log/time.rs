//! Formats the times of audit lines.

/// The date and time of the last formatted second. Consecutive records nearly always share it.
#[derive(Default)]
pub(super) struct TimeCache(Option<(u64, String)>);

impl TimeCache {
    /// Returns a time in the API's RFC 3339 form.
    pub(super) fn format(&mut self, wall_ms: u64) -> String {
        let (second, ms) = (wall_ms / 1000, wall_ms % 1000);
        self.0.take_if(|(cached, _)| *cached != second);
        let (_, whole) = self
            .0
            .get_or_insert_with(|| (second, api_records::time(second * 1000).to_string()));
        let mut text = String::with_capacity(whole.len() + ".000".len());
        text.push_str(whole.trim_end_matches('Z'));
        if ms > 0 {
            text.push('.');
            text.extend([ms / 100, ms / 10 % 10, ms % 10].map(|digit| char::from(b'0' + digit as u8)));
        }
        text.push('Z');
        text
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cached_times_equal_those_of_the_api() {
        let mut times = TimeCache::default();
        let around_midnight = 1_798_761_598_990..1_798_761_601_010;
        for wall_ms in around_midnight
            .clone()
            .chain(around_midnight.rev())
            .chain([0, 1, u64::MAX])
        {
            assert_eq!(times.format(wall_ms), api_records::time(wall_ms).to_string());
        }
    }
}
