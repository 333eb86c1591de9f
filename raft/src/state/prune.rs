//! Prunes history from this node's disk: removes the rows below the mesh's floor, in bounded batches.

use std::sync::atomic::Ordering;

use statemachine::rows::{history_key, index_key, index_revision};
use statemachine::{RecordedUnit, Revision};

use crate::engine::{Batch, Durability, Engine, EngineError, Table};
use crate::state::generation::Generation;
use crate::state::rows::{bare_key, checked_value, full_key};
use crate::state::{blocks, seed_metadata};

/// Number of revisions removed per write.
const BATCH_REVISIONS: usize = 256;

/// Removes the oldest revisions below the floor, with their index rows, in one write. Returns their number and
/// their bytes. A block stays until all its revisions are below the floor.
pub(super) fn prune(
    engine: &dyn Engine,
    generation: &Generation,
    floor: Revision,
) -> Result<(u64, usize), EngineError> {
    let floor = if statemachine::is_planted("pruned-floor") {
        floor.next()
    } else {
        floor
    };
    let key = |bytes: &[u8]| full_key(generation.0, bytes);
    let done = Revision(generation.1.done.load(Ordering::Relaxed));
    let (from, to) = (key(&history_key(done)), key(&history_key(floor)));
    let rows = blocks::scan(engine, Table::History, &from, &to, BATCH_REVISIONS)?;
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
        return Ok((0, 0));
    };
    batch.delete_range(Table::History, from, key(&history_key(last.next())));
    // Unlogged, so that it never becomes durable before the state that raised the floor.
    engine.write(batch, Durability::Unlogged)?;
    generation.1.done.fetch_max(last.next().0, Ordering::Relaxed);
    Ok((rows.len() as u64, rows.iter().map(|(_, sealed)| sealed.len()).sum()))
}

/// Returns true if a snapshot includes a row. Rows below the floor are excluded, because they may be partly pruned.
pub(crate) fn is_kept(table: Table, key: &bytes::Bytes, floor: Revision) -> bool {
    match table {
        Table::Index if seed_metadata::is_seed_key(&bare_key(key)) => true,
        Table::History => blocks::last_revision(key) >= floor,
        Table::Index => index_revision(&bare_key(key)).is_none_or(|revision| revision >= floor),
        Table::Records | Table::Cluster | Table::Log | Table::LogMeta | Table::StateMeta => true,
    }
}
