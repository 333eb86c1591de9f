//! A request's hold on its key's process, and the reasons why it may get none.

use std::sync::{Arc, atomic::Ordering};

use agent_relay::{Cause, Fault, Guard};
use http::StatusCode;
use tokio::{sync::watch, time::Instant};

use super::{Keys, key_process::Server, table::Id};

/// A request or stream at a key's process. The key is not idle until this is dropped.
pub(crate) struct Visit {
    keys: Arc<Keys>,
    id: Id,
}

impl Visit {
    /// The table must have counted the visit.
    pub(super) fn begin(keys: &Arc<Keys>, id: Id, server: &Server) -> agent_relay::Visit {
        server.has_visit.notify_one();
        let keys = Arc::clone(keys);
        agent_relay::Visit {
            upstream: Arc::clone(&server.upstream.way),
            guard: Box::new(Self { keys, id }),
        }
    }
}

impl Drop for Visit {
    fn drop(&mut self) {
        self.keys.table.lock().leave(self.id, Instant::now());
    }
}

/// A request that waits for a key's process to start, or to exit.
pub(crate) struct Waiter {
    keys: Arc<Keys>,
    id: Id,
}

impl Waiter {
    /// The table must have counted the visit.
    pub(super) fn new(keys: &Arc<Keys>, id: Id) -> Self {
        keys.waiters.fetch_add(1, Ordering::Relaxed);
        Self {
            keys: Arc::clone(keys),
            id,
        }
    }

    pub(super) async fn after(self, mut changes: watch::Receiver<()>) -> Guard {
        changes.changed().await.ok();
        Box::new(self)
    }
}

impl Drop for Waiter {
    fn drop(&mut self) {
        self.keys.waiters.fetch_sub(1, Ordering::Relaxed);
        self.keys.table.lock().leave(self.id, Instant::now());
    }
}

/// The reason why a key gets no process now. No other peer could give it one.
#[derive(Clone)]
pub(crate) enum KeyRefusal {
    /// Its name would have more than this many bytes.
    TooLong(usize),
    /// Its command has said that it does not exist.
    Absent,
    Failed(String),
    /// The store has failed before its start was complete.
    NoStore(String),
    NoRoom,
    TooManyWaiters,
}

impl KeyRefusal {
    pub fn explain(&self) -> (StatusCode, Fault) {
        let unavailable = StatusCode::SERVICE_UNAVAILABLE;
        match self {
            Self::TooLong(bytes_max) => {
                let detail = format!(
                    "the key is too long for a process of its own: it may have {bytes_max} characters, \
                     and each byte but a-z, 0-9 and `-` counts as 3"
                );
                (StatusCode::BAD_REQUEST, Cause::Client.with(detail))
            }
            Self::Absent => (StatusCode::NOT_FOUND, Cause::Client.with("the key does not exist")),
            Self::Failed(why) | Self::NoStore(why) => {
                let detail = format!("the key has failed, so its next start is delayed: {why}");
                (unavailable, Cause::ServiceDown.with(detail))
            }
            Self::NoRoom => {
                let detail = "the key's owner runs as many processes as it may, and none is idle: add instances, or raise --max-keys";
                (unavailable, Cause::Overloaded.with(detail))
            }
            Self::TooManyWaiters => {
                let detail = "too many requests wait for processes to start: try again later";
                (unavailable, Cause::Overloaded.with(detail))
            }
        }
    }
}
