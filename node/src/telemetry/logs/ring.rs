//! Keeps the most recent log lines in memory, for the node's diagnostic report.

use std::collections::VecDeque;
use std::io::{self, Write};
use std::sync::{Arc, Mutex, PoisonError};

use tracing_subscriber::fmt::MakeWriter;

/// A ring buffer of log lines. Clones share it.
#[derive(Clone, Debug)]
pub struct Ring {
    bytes: Arc<Mutex<VecDeque<u8>>>,
    bytes_max: usize,
}

impl Ring {
    /// Keeps `bytes_max` bytes of lines.
    pub fn new(bytes_max: usize) -> Self {
        Self {
            bytes: Arc::new(Mutex::new(VecDeque::with_capacity(bytes_max))),
            bytes_max,
        }
    }

    fn push(&self, line: &[u8]) {
        // If the line is longer than the buffer, keep its end.
        let line = &line[line.len().saturating_sub(self.bytes_max)..];
        let mut bytes = self.bytes.lock().unwrap_or_else(PoisonError::into_inner);
        let excess = (bytes.len() + line.len()).saturating_sub(self.bytes_max);
        bytes.drain(..excess);
        bytes.extend(line);
    }

    /// Returns the complete lines, oldest first and without colours, and true if older ones were dropped.
    pub fn lines(&self) -> (String, bool) {
        let bytes: Vec<u8> = {
            let bytes = self.bytes.lock().unwrap_or_else(PoisonError::into_inner);
            bytes.iter().copied().collect()
        };
        let full = bytes.len() >= self.bytes_max;
        let text = String::from_utf8_lossy(&bytes);
        let text = match text.split_once('\n') {
            // The start of the first line was overwritten.
            Some((_, whole)) if full => whole,
            _ => &text,
        };
        (without_colours(text), full)
    }
}

/// Removes ANSI colour escapes.
fn without_colours(text: &str) -> String {
    let mut out = String::with_capacity(text.len());
    let mut rest = text;
    while let Some((before, after)) = rest.split_once("\u{1b}[") {
        out.push_str(before);
        rest = after.trim_start_matches(|c: char| c.is_ascii_digit() || c == ';');
        rest = rest.strip_prefix('m').unwrap_or(rest);
    }
    out.push_str(rest);
    out
}

impl<'a> MakeWriter<'a> for Ring {
    type Writer = &'a Self;

    fn make_writer(&'a self) -> &'a Self {
        self
    }
}

/// Receives one line at a time.
impl Write for &Ring {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        self.push(line);
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_last_lines_are_kept_whole() {
        let ring = Ring::new(16);
        ring.push(b"one\n");
        ring.push(b"\x1b[32mtwo\x1b[0m\n");
        assert_eq!(ring.lines(), ("two\n".to_owned(), true), "full to the last byte");
        let ring = Ring::new(12);
        for line in ["one\n", "two\n"] {
            ring.push(line.as_bytes());
        }
        assert_eq!(ring.lines(), ("one\ntwo\n".to_owned(), false));
        ring.push(b"three\n");
        assert_eq!(ring.lines(), ("two\nthree\n".to_owned(), true));
        ring.push(b"a line that is longer than the ring\n");
        assert_eq!(ring.lines().0, "");
        for n in 0..1_000 {
            ring.push(format!("{n}\n").as_bytes());
        }
        assert_eq!(ring.lines(), ("998\n999\n".to_owned(), true));
    }
}
