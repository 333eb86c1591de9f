//! The log of an agent or a proxy. A thread of its own writes it, so that a full pipe delays no heartbeat or kill.

use std::{
    io::{self, IsTerminal as _},
    time::{Duration, Instant},
};

use parking_lot::Mutex;
use tracing_appender::non_blocking::{NonBlockingBuilder, WorkerGuard};
use tracing_subscriber::{EnvFilter, fmt::MakeWriter};

/// Further lines are dropped while this many wait.
const LINES_MAX: usize = 4_096;
const REPEAT_EVERY: Duration = Duration::from_secs(5);

/// Starts the log. Dropping the result waits up to a second for the queued lines.
pub(crate) fn start() -> WorkerGuard {
    let builder = NonBlockingBuilder::default().buffered_lines_limit(LINES_MAX);
    let (queue, thread) = builder.thread_name("log").finish(io::stderr());
    send_to(queue);
    thread
}

pub(crate) fn send_to(writer: impl for<'a> MakeWriter<'a> + Send + Sync + 'static) {
    tracing_subscriber::fmt()
        .with_env_filter(EnvFilter::try_from_env("MESH_LOG").unwrap_or_else(|_| EnvFilter::new("info")))
        .with_ansi(io::stderr().is_terminal())
        .with_writer(writer)
        .try_init()
        .ok();
}

/// Limits the rate of one kind of line. It holds the time of the last one, and the number skipped since.
#[derive(Default)]
pub(crate) struct Throttle(Mutex<(Option<Instant>, u64)>);

impl Throttle {
    pub const fn new() -> Self {
        Self(Mutex::new((None, 0)))
    }

    /// Returns the number of skipped lines, if the next one may be written.
    pub fn admit(&self) -> Option<u64> {
        let (written, skipped) = &mut *self.0.lock();
        if written.is_some_and(|time| time.elapsed() < REPEAT_EVERY) {
            *skipped += 1;
            return None;
        }
        *written = Some(Instant::now());
        Some(std::mem::take(skipped))
    }
}
