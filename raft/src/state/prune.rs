//! Prunes history from this node's disk. Rows below the mesh's floor are removed in the background, in bounded batches.
//!
//! No progress is stored. The floor is part of the state, and the first history rows show what is left. A restarted
//! process thus resumes where the last one stopped.

use std::sync::atomic::Ordering;
use std::sync::{Arc, Weak};

use statemachine::rows::{history_key, index_key, index_revision};
use statemachine::{RecordedUnit, Revision};

use crate::engine::{Batch, Durability, Engine, EngineError, Table};
use crate::runtime::blocking::Threads;
use crate::state::generation::Generation;
use crate::state::rows::{bare_key, checked_value, full_key};
use crate::state::seed_metadata;
use crate::state::shared::StateStore;

/// Number of revisions removed per write.
const BATCH_REVISIONS: usize = 64;

impl StateStore {
    /// Starts pruning if rows below the floor remain.
    pub(crate) async fn prune_if_due(self: &Arc<Self>) -> std::io::Result<()> {
        let (floor, generation) = {
            let applier = self.applier.lock();
            (applier.state.mesh.floor(), applier.generation.clone())
        };
        let pruned = &generation.1;
        if pruned.done.load(Ordering::Relaxed) >= floor.0 || pruned.busy.swap(true, Ordering::AcqRel) {
            return Ok(());
        }
        pruned.begin(floor);
        match self.threads {
            Threads::Dedicated => {
                let shared = Arc::downgrade(self);
                tokio::task::spawn_blocking(move || prune_in_background(&shared, &generation, floor));
                Ok(())
            }
            Threads::Inline => {
                let outcome = prune_all(&*self.engine, &generation, floor);
                pruned.busy.store(false, Ordering::Release);
                outcome.map_err(|error| self.record_fatal(error))
            }
        }
    }
}

/// Prunes in batches until done or until the node stops. Holds no reference to the store between batches.
fn prune_in_background(shared: &Weak<StateStore>, generation: &Generation, floor: Revision) {
    loop {
        let Some(shared) = shared.upgrade().filter(|shared| shared.fatal.get().is_none()) else {
            break;
        };
        match prune(&*shared.engine, generation, floor) {
            Ok(true) => {}
            Ok(false) => break,
            Err(error) => {
                shared.fatal.set_engine_error(&error);
                break;
            }
        }
    }
    generation.1.busy.store(false, Ordering::Release);
}

fn prune_all(engine: &dyn Engine, generation: &Generation, floor: Revision) -> Result<(), EngineError> {
    while prune(engine, generation, floor)? {}
    Ok(())
}

/// Removes the oldest revisions below the floor, with their index rows, in one write. Returns true if more may remain.
fn prune(engine: &dyn Engine, generation: &Generation, floor: Revision) -> Result<bool, EngineError> {
    let key = |bytes: &[u8]| full_key(generation.0, bytes);
    let done = Revision(generation.1.done.load(Ordering::Relaxed));
    let (from, to) = (key(&history_key(done)), key(&history_key(floor)));
    let rows = engine.scan(Table::History, &from, &to, BATCH_REVISIONS)?;
    let mut batch = Batch::new();
    let mut last = None;
    for (row, sealed) in &rows {
        let bytes = checked_value(Table::History, row, sealed)?;
        let revision = index_revision(row).unwrap_or_default();
        let recorded = RecordedUnit::decode(&bytes)
            .map_err(|error| EngineError::undecodable(format!("table history, revision {revision}"), &error))?;
        for (kind, id) in recorded.unit.changes().iter().filter_map(statemachine::Change::key) {
            batch.delete(Table::Index, key(&index_key(kind, &id, revision)));
        }
        last = Some(revision);
    }
    let Some(last) = last else {
        generation.1.done.fetch_max(floor.0, Ordering::Relaxed);
        return Ok(false);
    };
    batch.delete_range(Table::History, from, key(&history_key(last.next())));
    // Unlogged, so that it never becomes durable before the state that raised the floor.
    engine.write(batch, Durability::Unlogged)?;
    generation.1.done.fetch_max(last.next().0, Ordering::Relaxed);
    Ok(true)
}

/// Returns true if a snapshot includes a row. Rows below the floor are excluded, because they may be partly pruned.
pub(crate) fn is_kept(table: Table, key: &bytes::Bytes, floor: Revision) -> bool {
    match table {
        Table::Index if seed_metadata::is_seed_key(&bare_key(key)) => true,
        Table::History | Table::Index => index_revision(&bare_key(key)).is_none_or(|revision| revision >= floor),
        Table::Records | Table::Cluster | Table::Log | Table::LogMeta | Table::StateMeta => true,
    }
}
