//! An engine wrapper that lets a test delay, refuse or count writes.

use std::ops::ControlFlow;
use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use futures::future::BoxFuture;

use crate::engine::{Batch, Durability, Engine, EngineError, KeyRange, Row, Table, Visit};

/// Callbacks that run before an engine's writes.
pub trait WriteHooks: Send + Sync + 'static {
    /// Runs before each [`Engine::write`]. It may block, like a hung disk.
    fn before_write(&self) {}

    /// Runs before each [`Engine::try_write`]. Returns true to apply the batch, or false to refuse it.
    fn accept_try_write(&self) -> bool {
        false
    }
}

/// Returns an engine that calls `hooks` before each write, and forwards to `engine`.
pub fn with_write_hooks(engine: Arc<dyn Engine>, hooks: Arc<dyn WriteHooks>) -> Arc<dyn Engine> {
    Arc::new(HookedEngine { engine, hooks })
}

struct HookedEngine {
    engine: Arc<dyn Engine>,
    hooks: Arc<dyn WriteHooks>,
}

impl Engine for HookedEngine {
    fn write(&self, batch: Batch, durability: Durability) -> Result<(), EngineError> {
        self.hooks.before_write();
        self.engine.write(batch, durability)
    }

    fn try_write(&self, batch: Batch) -> Result<bool, EngineError> {
        if !self.hooks.accept_try_write() {
            return Ok(false);
        }
        self.engine.write(batch, Durability::Unlogged).map(|()| true)
    }

    fn delete_range(&self, table: Table, from: &[u8], to: &[u8]) -> Result<(), EngineError> {
        self.engine.delete_range(table, from, to)
    }

    fn flush(&self) -> Result<(), EngineError> {
        self.engine.flush()
    }

    fn get(&self, table: Table, key: &[u8]) -> Result<Option<Bytes>, EngineError> {
        self.engine.get(table, key)
    }

    fn scan(&self, table: Table, from: &[u8], to: &[u8], limit: usize) -> Result<Vec<Row>, EngineError> {
        self.engine.scan(table, from, to, limit)
    }

    fn last(&self, table: Table, from: &[u8], to: &[u8]) -> Result<Option<Row>, EngineError> {
        self.engine.last(table, from, to)
    }

    fn export(&self, ranges: &[KeyRange], visit: &mut dyn FnMut(Visit) -> ControlFlow<()>) -> Result<(), EngineError> {
        self.engine.export(ranges, visit)
    }

    fn size(&self, range: &KeyRange) -> u64 {
        self.engine.size(range)
    }

    fn reclaim(&self, range: &KeyRange) -> Result<bool, EngineError> {
        self.engine.reclaim(range)
    }

    fn verify(&self, visit: &mut dyn FnMut(usize) -> ControlFlow<()>) -> Result<(), EngineError> {
        self.engine.verify(visit)
    }

    fn checkpoint(&self, to: &Path) -> Result<(), EngineError> {
        self.engine.checkpoint(to)
    }

    fn simulated_delay(&self, batch: &Batch) -> Option<BoxFuture<'static, ()>> {
        self.engine.simulated_delay(batch)
    }
}
