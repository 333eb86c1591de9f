//! Estimates the size of the log after a given entry.

use std::collections::VecDeque;

/// Bytes between two marks.
const STEP: u64 = 1 << 20;

/// Marks in the log, each with the number of bytes before it.
#[derive(Debug, Default)]
pub(crate) struct SizeIndex {
    /// Total bytes ever appended.
    total: u64,
    /// Index of an entry, and the total before it; the oldest first.
    marks: VecDeque<(u64, u64)>,
}

impl SizeIndex {
    /// Records an appended entry.
    pub(crate) fn push(&mut self, index: u64, bytes: usize) {
        if self.marks.back().is_none_or(|(_, before)| self.total - before >= STEP) {
            self.marks.push_back((index, self.total));
        }
        self.total += u64::try_from(bytes).unwrap_or(u64::MAX);
    }

    /// Records the removal of the entries from `end` on.
    pub(crate) fn truncate(&mut self, end: u64) {
        while let Some((index, before)) = self.marks.back().copied().filter(|(index, _)| *index >= end) {
            self.marks.pop_back();
            debug_assert!(index >= end);
            self.total = before;
        }
    }

    /// Records the removal of the entries before `first`.
    pub(crate) fn purge(&mut self, first: u64) {
        while self.marks.get(1).is_some_and(|(index, _)| *index <= first) {
            self.marks.pop_front();
        }
    }

    /// Returns roughly the latest index from which the log has at least `bytes`, or `None` if it is shorter.
    pub(crate) fn start_of_last(&self, bytes: u64) -> Option<u64> {
        let enough = self.marks.partition_point(|(_, before)| self.total - before >= bytes);
        self.marks.get(enough.checked_sub(1)?).map(|(index, _)| *index)
    }

    /// Returns the bytes of the entries from `index` on, overestimated by at most [`STEP`].
    pub(crate) fn bytes_since(&self, index: u64) -> u64 {
        let after = self.marks.partition_point(|(mark, _)| *mark <= index);
        let before = self
            .marks
            .get(after.saturating_sub(1))
            .map_or(self.total, |(_, at)| *at);
        self.total - before
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bytes_are_counted_to_within_a_step() {
        let mut length = SizeIndex::default();
        assert_eq!(length.bytes_since(0), 0);
        let bytes = 1000;
        for index in 0..10_000 {
            length.push(index, bytes);
        }
        let is_close = |length: &SizeIndex, from: u64, to: u64| {
            let (found, exact) = (length.bytes_since(from), (to - from) * bytes as u64);
            assert!((exact..=exact + STEP + 1000).contains(&found), "{from}: {found}");
        };
        for from in [0, 1, 1_234, 5_000, 9_999] {
            is_close(&length, from, 10_000);
        }
        length.purge(5_000);
        assert!(length.marks.len() < 8);
        is_close(&length, 6_000, 10_000);
        length.truncate(8_000);
        for index in 8_000..9_000 {
            length.push(index, bytes);
        }
        let found = length.bytes_since(6_000);
        assert!(found.abs_diff(3_000_000) <= 2 * STEP, "{found}");
    }
}
