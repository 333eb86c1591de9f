//! Writes log lines to standard error on a thread of its own, so that a full pipe or a hung disk cannot stop the node.

use std::io::{self, BufWriter, Stderr, Write};
use std::sync::{Mutex, OnceLock, PoisonError};
use std::time::Duration;

use tracing_appender::non_blocking::{NonBlocking, NonBlockingBuilder, WorkerGuard};

/// Further lines are dropped while this many wait.
const LINES_MAX: usize = 16_384;
/// Lines gather for this long after a write, because one wake-up and system call per line costs as much as serving a read.
const GATHER_FOR: Duration = Duration::from_millis(5);

static QUEUE: OnceLock<NonBlocking> = OnceLock::new();
static THREAD: Mutex<Option<WorkerGuard>> = Mutex::new(None);

/// Returns the queue of lines, and starts its thread on the first call.
pub(super) fn queue() -> NonBlocking {
    let start = || {
        let batches = Batches {
            out: BufWriter::new(io::stderr()),
            reported_drops: 0,
        };
        let builder = NonBlockingBuilder::default().buffered_lines_limit(LINES_MAX);
        let (queue, thread) = builder.thread_name("meshkit-log").finish(batches);
        *THREAD.lock().unwrap_or_else(PoisonError::into_inner) = Some(thread);
        queue
    };
    QUEUE.get_or_init(start).clone()
}

/// Waits up to a second for the queued lines. Later lines are dropped.
pub fn stop() {
    THREAD.lock().unwrap_or_else(PoisonError::into_inner).take();
}

/// The thread's output, which it flushes whenever the queue is empty.
struct Batches {
    out: BufWriter<Stderr>,
    reported_drops: usize,
}

impl Write for Batches {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        self.out.write(line)
    }

    fn flush(&mut self) -> io::Result<()> {
        // After an error the thread would miss its order to stop.
        self.out.flush().ok();
        let drops = queue().error_counter().dropped_lines();
        let lines = drops - std::mem::replace(&mut self.reported_drops, drops);
        if lines > 0 {
            tracing::warn!(lines, "log lines were dropped, because standard error was too slow");
        }
        std::thread::sleep(GATHER_FOR);
        Ok(())
    }
}
