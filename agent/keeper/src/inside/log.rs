//! The log of a keeper. Each line has a thread of its own, so that a full pipe delays no kill, and silence costs no memory.

use std::{
    io::{self, Write},
    sync::atomic::{AtomicUsize, Ordering},
    thread,
    time::{Duration, Instant},
};

/// Further lines are dropped while this many wait.
const LINES_MAX: usize = 16;
const FLUSH_WITHIN: Duration = Duration::from_secs(1);

static WAITING: AtomicUsize = AtomicUsize::new(0);

/// A writer for `tracing`, which passes each event in one call.
pub struct Lines;

impl Write for Lines {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        write(String::from_utf8_lossy(line).into_owned());
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

pub(super) fn write(line: String) {
    let print = move || {
        io::stderr().write_all(line.as_bytes()).ok();
        WAITING.fetch_sub(1, Ordering::Relaxed);
    };
    if WAITING.fetch_add(1, Ordering::Relaxed) >= LINES_MAX || thread::Builder::new().spawn(print).is_err() {
        WAITING.fetch_sub(1, Ordering::Relaxed);
    }
}

/// Waits up to a second for the lines that are not written yet.
pub(super) fn flush() {
    let began = Instant::now();
    while WAITING.load(Ordering::Relaxed) > 0 && began.elapsed() < FLUSH_WITHIN {
        thread::sleep(Duration::from_millis(1));
    }
}
