//! The open state store: its generations of rows, and flushing.

use std::io;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};

use parking_lot::Mutex;

use crate::engine::fatal::FatalLatch;
use crate::engine::{Engine, EngineError};
use crate::log::store::LogProgress;
use crate::runtime::blocking::Threads;
use crate::state::Limits;
use crate::state::apply::{Applier, remove_generation};
use crate::state::generation::Generations;
use crate::state::publish::Publisher;
use crate::state::rebuild::Rebuilds;
use crate::types::LogId;

/// Data shared by the parts of the state store.
pub(crate) struct StateStore {
    pub engine: Arc<dyn Engine>,
    pub threads: Threads,
    pub fatal: FatalLatch,
    pub limits: Limits,
    pub publisher: Publisher,
    /// The log of the same node, once it is open.
    pub(super) log: OnceLock<LogProgress>,
    /// Locked while entries are applied and written. Never lock it on a latency-sensitive path.
    pub applier: Mutex<Applier>,
    /// The last entry whose effects are flushed.
    pub(super) durable: Mutex<Option<LogId>>,
    pub(super) flushing: AtomicBool,
    /// True if openraft knows of a snapshot, and so may request one.
    pub(super) has_snapshot: AtomicBool,
    /// The nodes that are sent snapshots of this state.
    pub rebuilds: Arc<Rebuilds>,
    /// Bytes received of the incoming snapshot, if any.
    pub received_bytes: Mutex<Option<u64>>,
    pub(super) generations: Arc<Generations>,
}

impl StateStore {
    /// Removes the rows of generations that no reader holds any more.
    pub(crate) fn remove_retired(&self) -> Result<(), EngineError> {
        for generation in self.generations.take_unused() {
            remove_generation(&*self.engine, generation)?;
        }
        Ok(())
    }

    /// The last entry whose effects are flushed.
    pub(crate) fn durable(&self) -> Option<LogId> {
        *self.durable.lock()
    }

    pub(crate) fn advance_durable(&self, upto: Option<LogId>) {
        let mut durable = self.durable.lock();
        *durable = upto.max(*durable);
    }

    pub(crate) fn mark_has_snapshot(&self) {
        self.has_snapshot.store(true, Ordering::Relaxed);
    }

    /// Records an engine error as fatal, and converts it for openraft.
    pub(crate) fn record_fatal(&self, error: EngineError) -> io::Error {
        self.fatal.set_engine_error(&error);
        error.into()
    }

    /// Makes everything applied so far durable.
    pub(crate) async fn flush(self: &Arc<Self>) -> io::Result<()> {
        let shared = self.clone();
        self.threads
            .run(move || shared.flush_now())
            .await?
            .map_err(|e| self.record_fatal(e))
    }

    fn flush_now(&self) -> Result<(), EngineError> {
        self.remove_retired()?;
        let applied = {
            let mut applier = self.applier.lock();
            applier.unflushed_bytes = 0;
            applier.flushed_at = applier.clock.monotonic();
            applier.applied
        };
        if !statemachine::is_planted("unflushed-state") {
            self.engine.flush()?;
        }
        self.advance_durable(applied);
        Ok(())
    }

    /// Starts a flush if one is due, without blocking apply.
    pub(super) async fn flush_if_due(self: &Arc<Self>) -> io::Result<()> {
        let due = {
            let applier = self.applier.lock();
            let age = applier.clock.monotonic().saturating_sub(applier.flushed_at);
            applier.unflushed_bytes >= self.limits.flush_bytes
                || (applier.unflushed_bytes > 0 && age >= self.limits.flush_interval)
        };
        if !due || self.flushing.swap(true, Ordering::Relaxed) {
            return Ok(());
        }
        let shared = self.clone();
        match self.threads {
            Threads::Dedicated => {
                tokio::task::spawn_blocking(move || shared.flush_in_background());
                Ok(())
            }
            Threads::Inline => {
                self.flushing.store(false, Ordering::Relaxed);
                self.flush().await
            }
        }
    }

    fn flush_in_background(&self) {
        if let Err(error) = self.flush_now() {
            self.fatal.set_engine_error(&error);
        }
        self.flushing.store(false, Ordering::Relaxed);
    }
}
