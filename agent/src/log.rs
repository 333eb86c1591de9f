//! The log of an agent or a proxy. A thread of its own writes it, so that a full pipe delays no heartbeat or kill.

use std::io::{self, IsTerminal as _};

use tracing_appender::non_blocking::{NonBlockingBuilder, WorkerGuard};
use tracing_subscriber::{EnvFilter, fmt::MakeWriter};

/// Further lines are dropped while this many wait.
const LINES_MAX: usize = 4_096;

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
