//! The threads of an agent or a proxy. Each runs one runtime, so that no kind of work can delay another.
//!
//! | thread | work |
//! |---|---|
//! | the main one | the lease: heartbeats, the shard map, and renewals for the keepers. It waits for no disk and no process |
//! | `processes` | starts, signals, searches of `/proc`, health checks of keys and shards, and the keys' folders |
//! | `requests` | the listener of `--listen`, and all its requests |
//! | `admin` | the listener of `--admin` |

use std::{future::pending, panic::resume_unwind, thread};

use api_client::{Error, Result};
use tokio::runtime::{Builder, Handle};
use tokio_util::task::AbortOnDropHandle;

/// Starts a thread that runs until the program exits.
pub(crate) fn start(name: &str) -> Result<Handle> {
    let start = || {
        let runtime = Builder::new_current_thread().enable_all().build()?;
        let handle = runtime.handle().clone();
        let thread = thread::Builder::new().name(name.to_owned());
        thread.spawn(move || runtime.block_on(pending::<()>()))?;
        std::io::Result::Ok(handle)
    };
    start().map_err(|error| Error::invalid(format!("cannot start a thread: {error}"), "raise `ulimit -u`"))
}

/// Does some work on another thread, and waits for it. Dropping the result cancels the work.
pub(crate) async fn run_on<T: Send + 'static>(runtime: &Handle, work: impl Future<Output = T> + Send + 'static) -> T {
    match AbortOnDropHandle::new(runtime.spawn(work)).await {
        Ok(result) => result,
        Err(error) if error.is_panic() => resume_unwind(error.into_panic()),
        // The program is exiting.
        Err(_) => pending().await,
    }
}
