//! Cuts a command's output into lines, and keeps the last ones.

use std::collections::VecDeque;

use crate::report::{LAST_LINE_CHARACTERS_MAX, LAST_LINES_MAX};

/// The start of a line whose end has not been read yet.
pub(super) struct Splitter {
    unfinished: Vec<u8>,
    /// A longer line becomes several.
    bytes_max: usize,
}

impl Splitter {
    pub fn new(bytes_max: usize) -> Self {
        Self {
            unfinished: Vec::new(),
            bytes_max,
        }
    }

    /// Calls `on_line` for each line that these bytes complete. The line has no line feed.
    pub fn push(&mut self, bytes: &[u8], mut on_line: impl FnMut(&[u8])) {
        for part in bytes.split_inclusive(|byte| *byte == b'\n') {
            let complete = part.strip_suffix(b"\n");
            self.unfinished.extend(complete.unwrap_or(part));

            while self.unfinished.len() > self.bytes_max {
                let end = self.end_of_piece();
                on_line(&self.unfinished[..end]);
                self.unfinished.drain(..end);
            }
            if complete.is_some() {
                on_line(&self.unfinished);
                self.unfinished.clear();
            }
        }
    }

    /// Calls `on_line` if the output has ended within a line.
    pub fn finish(&mut self, on_line: impl FnMut(&[u8])) {
        if !self.unfinished.is_empty() {
            self.push(b"\n", on_line);
        }
    }

    /// Returns the place at which a line that is too long is cut. It lies within no character of UTF-8.
    fn end_of_piece(&self) -> usize {
        let is_continuation = |position: usize| self.unfinished[position] & 0xC0 == 0x80;
        let mut ends = (1..=self.bytes_max).rev().take(4);
        ends.find(|end| !is_continuation(*end)).unwrap_or(self.bytes_max)
    }
}

/// The last lines that are not blank.
#[derive(Default)]
pub(super) struct LastLines(VecDeque<Vec<u8>>);

impl LastLines {
    pub fn push(&mut self, line: &[u8]) {
        if line.trim_ascii().is_empty() {
            return;
        }

        // Most lines are forgotten at once, so only the bytes are kept here, in the oldest line's buffer.
        let is_full = self.0.len() == LAST_LINES_MAX;
        let mut kept = self.0.pop_front_if(|_| is_full).unwrap_or_default();
        kept.clear();
        kept.extend(&line[..line.len().min(LAST_LINE_CHARACTERS_MAX * 4)]);
        self.0.push_back(kept);
    }

    /// Returns the lines as text that is safe to show, the oldest first.
    pub fn to_text(&self) -> Vec<String> {
        self.0
            .iter()
            .map(|line| printable(&String::from_utf8_lossy(line)))
            .collect()
    }
}

/// Removes the sequences that colour a terminal, and all other control characters.
fn printable(line: &str) -> String {
    let mut parts = line.split("\u{1b}[");
    let first = parts.next();
    let after_sequences = parts.map(|part| {
        let ending = part.split_once(|character| matches!(character, '@'..='~'));
        ending.map_or("", |(_, text)| text)
    });

    let characters = first.into_iter().chain(after_sequences).flat_map(str::chars);
    characters
        .map(|character| if character == '\t' { ' ' } else { character })
        .filter(|character| !character.is_control())
        .take(LAST_LINE_CHARACTERS_MAX)
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lines_do_not_depend_on_the_reads_and_no_character_is_cut() {
        let text = "one\n\n12345678\n1234567é9\nlast";
        for read_bytes in 1..=text.len() {
            let mut splitter = Splitter::new(8);
            let mut lines = Vec::new();
            let mut on_line = |line: &[u8]| lines.push(String::from_utf8(line.to_vec()).unwrap());

            for bytes in text.as_bytes().chunks(read_bytes) {
                splitter.push(bytes, &mut on_line);
            }
            splitter.finish(&mut on_line);
            assert_eq!(lines, ["one", "", "12345678", "1234567", "é9", "last"]);
        }
    }

    #[test]
    fn endless_line_of_any_bytes_needs_bounded_memory() {
        let mut splitter = Splitter::new(8);
        let mut passed_bytes = 0;
        for _ in 0..100 {
            splitter.push(&[0x80; 20], |line| passed_bytes += line.len());
            assert!(splitter.unfinished.len() <= 8);
        }
        assert_eq!(passed_bytes + splitter.unfinished.len(), 2_000);
    }

    #[test]
    fn last_lines_are_few_short_and_printable() {
        let mut last = LastLines::default();
        let long = "é".repeat(300);
        let lines: [&[u8]; 7] = [
            b"forgotten",
            b"\x1b[1;31mred\x1b[0m\r",
            b" \r",
            b"a\tb\x07\x00\x1b",
            long.as_bytes(),
            b"\xff",
            b"end",
        ];
        for line in lines {
            last.push(line);
        }
        assert_eq!(last.to_text(), ["red", "a b", &long[..400], "\u{fffd}", "end"]);
    }
}
