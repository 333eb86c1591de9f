//! The log of a keeper. Each line has a thread of its own, so that a full pipe delays no kill, and silence costs no memory.

use std::{
    io::{self, Write},
    sync::{
        OnceLock,
        atomic::{AtomicUsize, Ordering},
    },
    thread,
    time::{Duration, Instant},
};

/// Further lines are dropped while this many wait.
const LINES_MAX: usize = 16;
/// A label leaves most of a line's room to the text.
const LABEL_CHARACTERS_MAX: usize = 256;

static WAITING: AtomicUsize = AtomicUsize::new(0);
static PREFIX: OnceLock<String> = OnceLock::new();

/// A writer for `tracing`, which passes each event in one call.
pub struct Lines;

impl Write for Lines {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        write(&String::from_utf8_lossy(line));
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Makes all lines of this keeper and of its command begin with a label.
pub(super) fn set_label(label: &str) {
    let printable = label.chars().filter(|character| !character.is_control());
    PREFIX.get_or_init(|| format!("[{}] ", String::from_iter(printable.take(LABEL_CHARACTERS_MAX))));
}

/// Returns the text with which each line begins.
pub(super) fn prefix() -> &'static str {
    PREFIX.get().map_or("", String::as_str)
}

pub(super) fn write(text: &str) {
    let text = String::from_iter(text.split_inclusive('\n').flat_map(|line| [prefix(), line]));
    let print = move || {
        io::stderr().write_all(text.as_bytes()).ok();
        WAITING.fetch_sub(1, Ordering::Relaxed);
    };
    if WAITING.fetch_add(1, Ordering::Relaxed) >= LINES_MAX || thread::Builder::new().spawn(print).is_err() {
        WAITING.fetch_sub(1, Ordering::Relaxed);
    }
}

/// Waits for the lines that are not written yet.
pub(super) fn flush(deadline: Instant) {
    while WAITING.load(Ordering::Relaxed) > 0 && Instant::now() < deadline {
        thread::sleep(Duration::from_millis(1));
    }
}
