//! Writes log lines to standard error. Access log lines are buffered, because one system call per line costs as much as
//! serving a read.

use std::io::{self, Write};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Mutex, PoisonError};

/// Buffered lines are written once they reach this size, even if no thread is idle.
const BUFFER_BYTES_MAX: usize = 16 << 10;

static BUFFER: Mutex<Vec<u8>> = Mutex::new(Vec::new());
static HAS_BUFFERED: AtomicBool = AtomicBool::new(false);

/// Writes a line after all earlier ones. With `may_buffer`, it may stay in memory until the next line or [`flush`].
pub(super) fn write(line: &[u8], may_buffer: bool) -> io::Result<()> {
    let mut buffer = BUFFER.lock().unwrap_or_else(PoisonError::into_inner);
    let written = write_buffered(&mut buffer, line, may_buffer, &mut io::stderr());
    HAS_BUFFERED.store(!buffer.is_empty(), Ordering::Relaxed);
    written
}

/// Writes the buffered lines. The runtime calls this whenever a worker thread becomes idle.
pub fn flush() {
    if HAS_BUFFERED.swap(false, Ordering::Relaxed) {
        write(&[], false).ok();
    }
}

fn write_buffered(buffer: &mut Vec<u8>, line: &[u8], may_buffer: bool, out: &mut impl Write) -> io::Result<()> {
    buffer.extend_from_slice(line);
    if may_buffer && buffer.len() < BUFFER_BYTES_MAX {
        return Ok(());
    }
    let written = out.write_all(buffer);
    buffer.clear();
    written
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[test]
    fn gathered_lines_are_written_in_order_before_an_urgent_line_or_at_the_limit() {
        let (mut buffer, mut out) = (Vec::new(), Vec::new());
        write_buffered(&mut buffer, b"access\n", true, &mut out).unwrap();
        assert_eq!(out, b"");
        write_buffered(&mut buffer, b"error\n", false, &mut out).unwrap();
        assert_eq!(out, b"access\nerror\n");
        write_buffered(&mut buffer, &[b'x'; BUFFER_BYTES_MAX], true, &mut out).unwrap();
        assert_eq!((buffer.len(), out.len()), (0, 13 + BUFFER_BYTES_MAX));
    }
}
