//! A cluster node: opens its stores, and starts and stops its tasks.

pub(crate) mod boot;
pub(crate) mod open;
mod start;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::{oneshot, watch};
use tokio::time::{Instant, timeout_at};

use crate::consensus::campaign::Campaign;
use crate::consensus::checkup::HealthProber;
use crate::consensus::config::Config;
use crate::consensus::lead::LeaderRole;
use crate::consensus::propose::Proposer;
use crate::consensus::raft::Raft;
use crate::consensus::reads::Reads;
use crate::consensus::recovery::Recovery;
use crate::consensus::timing::Timing;
use crate::engine::fatal::FatalLatch;
use crate::error::Error;
use crate::log::writer::LogCounters;
use crate::net::pins::PinnedNodes;
use crate::net::pool::Pool;
use crate::net::{Identity, RefusalCounters};
use crate::runtime::task::AbortOnDrop;
use crate::state::health::Integrity;
use crate::state::machine::StateMachine;
use crate::state::publish::Publisher;
use crate::status::{Status, watchdog};

/// The state shared by a node's handles.
pub(crate) struct Node {
    pub own: Identity,
    pub config: Config,
    pub raft: Raft,
    pub machine: StateMachine,
    pub publisher: Publisher,
    pub proposer: Arc<Proposer>,
    pub reads: Reads,
    pub pool: Pool,
    pub fatal: FatalLatch,
    pub log_counters: Arc<LogCounters>,
    pub recovery: Arc<Recovery>,
    pub pins: PinnedNodes,
    pub refusals: Arc<RefusalCounters>,
    pub monitor: Arc<watchdog::StatusMonitor>,
    pub integrity: Integrity,
    pub prober: Arc<HealthProber>,
    pub timing: Arc<Timing>,
    pub campaign: Arc<Campaign>,
    pub lead: Arc<LeaderRole>,
    pub status: watch::Receiver<Status>,
    tasks: Mutex<Vec<AbortOnDrop>>,
    writer_done: Mutex<Option<oneshot::Receiver<()>>>,
    stopped: AtomicBool,
}

impl Node {
    /// Stops all tasks, in an order that loses no acknowledged write.
    pub(crate) async fn shutdown(&self, within: Duration) -> Result<(), Error> {
        let deadline = Instant::now() + within;
        if self.stopped.swap(true, Ordering::Relaxed) {
            return Ok(());
        }
        let timed_out = |_| Error::DeadlineExceeded { maybe_applied: false };
        let stopped = timeout_at(deadline, self.raft.shutdown()).await.map_err(timed_out);
        self.tasks.lock().clear();
        self.pool.close();
        if let Err(error) = stopped.and_then(|s| s.map_err(|e| Error::unavailable(e.to_string()))) {
            tracing::warn!(%error, "consensus did not stop in time");
        }
        let flushed = timeout_at(deadline, self.machine.shared.flush())
            .await
            .map_err(timed_out);
        let writer = self.writer_done.lock().take();
        let ended = match writer {
            // The writer ends once openraft has dropped the log store. Wait for it even if the flush failed: no thread
            // may use a store when the process exits.
            Some(writer) => timeout_at(deadline, writer).await.map(drop).map_err(timed_out),
            None => Ok(()),
        };
        flushed?.map_err(|e| match self.fatal.get() {
            Some(fatal) => Error::Fatal(fatal),
            None => Error::unavailable(e.to_string()),
        })?;
        ended
    }

    pub(crate) fn is_stopped(&self) -> bool {
        self.stopped.load(Ordering::Relaxed)
    }
}
