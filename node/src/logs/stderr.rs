//! Writes log lines to standard error. Access log lines are gathered, because a system call for each costs as much as a read.

use std::io::{self, Write};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Mutex, PoisonError};

/// Gathered lines are written once they reach this size, even if no thread is idle.
const GATHERED_BYTES_MAX: usize = 16 << 10;

static GATHERED: Mutex<Vec<u8>> = Mutex::new(Vec::new());
static HAS_GATHERED: AtomicBool = AtomicBool::new(false);

/// Writes a line after all earlier ones. If it `may_wait`, it may stay in memory until the next line or [`flush`].
pub(super) fn write(line: &[u8], may_wait: bool) -> io::Result<()> {
    let mut gathered = GATHERED.lock().unwrap_or_else(PoisonError::into_inner);
    let written = gather(&mut gathered, line, may_wait, &mut io::stderr());
    HAS_GATHERED.store(!gathered.is_empty(), Ordering::Relaxed);
    written
}

/// Writes the gathered lines. The runtime calls this whenever a worker thread becomes idle.
pub fn flush() {
    if HAS_GATHERED.swap(false, Ordering::Relaxed) {
        write(&[], false).ok();
    }
}

fn gather(gathered: &mut Vec<u8>, line: &[u8], may_wait: bool, out: &mut impl Write) -> io::Result<()> {
    gathered.extend_from_slice(line);
    if may_wait && gathered.len() < GATHERED_BYTES_MAX {
        return Ok(());
    }
    let written = out.write_all(gathered);
    gathered.clear();
    written
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[test]
    fn gathered_lines_are_written_in_order_before_an_urgent_line_or_at_the_limit() {
        let (mut gathered, mut out) = (Vec::new(), Vec::new());
        gather(&mut gathered, b"access\n", true, &mut out).unwrap();
        assert_eq!(out, b"");
        gather(&mut gathered, b"error\n", false, &mut out).unwrap();
        assert_eq!(out, b"access\nerror\n");
        gather(&mut gathered, &[b'x'; GATHERED_BYTES_MAX], true, &mut out).unwrap();
        assert_eq!((gathered.len(), out.len()), (0, 13 + GATHERED_BYTES_MAX));
    }
}
