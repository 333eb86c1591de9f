//! Opens the state store: reads and verifies the current generation, and removes all others.

use std::collections::BTreeSet;

use statemachine::rows::{Table as StateTable, history_key};
use statemachine::{Loader, RECENT_MAX, Revision, State};

use crate::engine::{Batch, Durability, Engine, EngineError, KeyRange, Table};
use crate::state::blocks;
use crate::state::rows::{CURRENT, CurrentRow, TABLES, bare_key, checked_value, full_key, generation_range};
use crate::state::seed_metadata::read_staging;

/// Rows read in one call to the engine.
const SCAN_ROWS: usize = 4096;

/// Loads the current state. Creates the first generation in a new store.
///
/// # Errors
/// [`EngineError::Corrupt`] naming the table (and row) whose rows are damaged or missing.
pub(crate) fn open(engine: &dyn Engine) -> Result<(CurrentRow, State), EngineError> {
    let current = match engine.get(Table::StateMeta, CURRENT)? {
        Some(row) => CurrentRow::decode(&row)?,
        None => {
            let current = CurrentRow::empty();
            let mut batch = Batch::new();
            batch.put(Table::StateMeta, CURRENT, current.encode());
            engine.write(batch, Durability::Unlogged)?;
            engine.flush()?;
            current
        }
    };
    let kept = [current.generation].into_iter().chain(read_staging(engine)?);
    remove_other_generations(engine, &kept.collect())?;
    let state = load_generation(engine, &current)?;
    Ok((current, state))
}

/// Reads the rows of a generation and checks them against its head.
pub(crate) fn load_generation(engine: &dyn Engine, current: &CurrentRow) -> Result<State, EngineError> {
    let mut loader = Loader::new();
    for (table, name) in [
        (Table::Records, StateTable::Records),
        (Table::Cluster, StateTable::Cluster),
    ] {
        let range = generation_range(table, current.generation);
        each_row(engine, range, |key, bytes| {
            loader.load_row(name, key, bytes).map_err(|e| corrupt(table, &e))
        })?;
    }
    let last = Revision(current.revision);
    if last.0 > 0 {
        load_recent_history(engine, current.generation, last, &mut loader)?;
    }
    let state = loader
        .finish(Some(&current.head))
        .map_err(|e| corrupt(Table::Records, &e))?;
    if state.mesh.position().revision != last {
        let detail = format!("its head is at revision {}, not {last}", state.mesh.position().revision);
        return Err(EngineError::corrupt("table state_meta, row current", detail));
    }
    check_history(engine, current.generation, &state)?;
    Ok(state)
}

/// Checks that the history starts at the floor, and ends with the head's chain and digest.
fn check_history(engine: &dyn Engine, generation: u32, state: &State) -> Result<(), EngineError> {
    let (mesh, last) = (&state.mesh, state.mesh.position().revision);
    if last.0 == 0 {
        return Ok(());
    }
    let agrees = mesh
        .recent_at(last)
        .is_some_and(|recent| recent.chain == mesh.chain() && recent.digest == mesh.digest());
    if !agrees {
        let detail = format!("the chain and digest of revision {last} do not match the state's head");
        return Err(EngineError::corrupt("table history", detail));
    }
    let floor = mesh.mesh().map_or(Revision(1), |record| record.floor);
    let key = full_key(generation, &history_key(floor));
    if blocks::get(engine, &key)?.is_none() {
        let detail = format!("the oldest retained revision ({floor}) is missing");
        return Err(EngineError::corrupt("table history", detail));
    }
    Ok(())
}

/// Loads the most recent history rows, and fails if one is missing.
fn load_recent_history(
    engine: &dyn Engine,
    generation: u32,
    last: Revision,
    loader: &mut Loader,
) -> Result<(), EngineError> {
    let first = Revision(last.0.saturating_sub(RECENT_MAX as u64 - 1).max(1));
    let range = KeyRange {
        table: Table::History,
        from: full_key(generation, &history_key(first)),
        to: full_key(generation, &history_key(last.next())),
    };
    let mut next: Option<u64> = None;
    each_row(engine, range, |key, bytes| {
        let revision = <[u8; 8]>::try_from(key).map(u64::from_be_bytes).unwrap_or_default();
        if next.is_some_and(|next| next != revision) {
            return Err(EngineError::corrupt(
                "table history",
                format!("no row before revision {revision}"),
            ));
        }
        next = Some(revision + 1);
        loader
            .load_row(StateTable::History, key, bytes)
            .map_err(|e| corrupt(Table::History, &e))
    })?;
    if next != Some(last.0 + 1) {
        return Err(EngineError::corrupt(
            "table history",
            format!("revision {last} is missing"),
        ));
    }
    Ok(())
}

fn corrupt(table: Table, error: &statemachine::LoadError) -> EngineError {
    let (place, detail) = (format!("table {table}"), error.to_string());
    match error.is_from_another_release() {
        true => EngineError::Incompatible { place, detail },
        false => EngineError::corrupt(place, detail),
    }
}

/// Visits the rows of a range by their bare keys and checked values.
pub(crate) fn each_row(
    engine: &dyn Engine,
    range: KeyRange,
    mut visit: impl FnMut(&[u8], &[u8]) -> Result<(), EngineError>,
) -> Result<(), EngineError> {
    let KeyRange { table, mut from, to } = range;
    loop {
        let rows = blocks::scan(engine, table, &from, &to, SCAN_ROWS)?;
        for (key, sealed) in &rows {
            visit(&bare_key(key), &checked_value(table, key, sealed)?)?;
        }
        match rows.last() {
            Some((key, _)) if rows.len() == SCAN_ROWS => {
                from = key.to_vec();
                from.push(0);
            }
            _ => return Ok(()),
        }
    }
}

/// Removes rows that a crash, or an interrupted snapshot, left in other generations.
fn remove_other_generations(engine: &dyn Engine, kept: &BTreeSet<u32>) -> Result<(), EngineError> {
    for table in TABLES {
        let kept = kept.iter().map(|generation| generation_range(table, *generation));
        let starts = [Vec::new()].into_iter().chain(kept.clone().map(|range| range.to));
        let ends = kept.map(|range| range.from).chain([vec![0xff; 5]]);
        for (from, to) in starts.zip(ends).filter(|(from, to)| from < to) {
            // An unnecessary tombstone would slow down reads.
            if !engine.scan(table, &from, &to, 1)?.is_empty() {
                engine.delete_range(table, &from, &to)?;
            }
        }
    }
    Ok(())
}
