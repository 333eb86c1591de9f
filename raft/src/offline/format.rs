//! The marker row in each store, which records its format and owner.

use serde::{Deserialize, Serialize};
use statemachine::codec::{self, Format};

use crate::consensus::recovery;
use crate::engine::checksum::{append_checksum, verify_and_strip_checksum};
use crate::engine::{Batch, Durability, Engine, EngineError, Store, Table};
use crate::net::Identity;

const KEY: &[u8] = b"marker";

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
struct Marker {
    layout: u32,
    store: String,
    mesh: String,
    cluster: String,
    node: u64,
}

/// Checks that both stores belong to this node, and claims new ones. A new log store is marked as recovering: see
/// [`recovery`](crate::consensus::recovery).
///
/// # Errors
/// [`EngineError::Incompatible`] names the actual owner. [`EngineError::Corrupt`] if a marker is damaged, or if a state
/// exists without its log.
pub(crate) fn claim(log: &dyn Engine, state: &dyn Engine, own: &Identity) -> Result<(), EngineError> {
    let (has_log, has_state) = (is_own(log, Store::Log, own)?, is_own(state, Store::State, own)?);
    if has_state && !has_log {
        let detail = "the log was lost: this store is empty, but the state store is not. Remove both stores and \
                      restart the node: the cluster rebuilds it";
        return Err(EngineError::corrupt("log store", detail));
    }
    if !has_log {
        let mut batch = marker_batch(Store::Log, own);
        batch.put(Table::LogMeta, recovery::KEY, recovery::marker());
        log.write(batch, Durability::Synced)?;
    }
    if !has_state {
        state.write(marker_batch(Store::State, own), Durability::Unlogged)?;
        state.flush()?;
    }
    Ok(())
}

fn table_of(store: Store) -> Table {
    match store {
        Store::Log => Table::LogMeta,
        Store::State => Table::StateMeta,
    }
}

fn marker(store: Store, own: &Identity) -> Marker {
    Marker {
        layout: Format::Store.version(1).into(),
        store: store.as_str().to_owned(),
        mesh: own.mesh.to_string(),
        cluster: own.cluster.to_string(),
        node: own.node.0,
    }
}

fn marker_batch(store: Store, own: &Identity) -> Batch {
    let mut batch = Batch::new();
    let row = append_checksum(codec::encode(Format::Raft, &marker(store, own)));
    batch.put(table_of(store), KEY, row);
    batch
}

/// Returns true if a store belongs to this node, and false if it is new.
fn is_own(engine: &dyn Engine, store: Store, own: &Identity) -> Result<bool, EngineError> {
    let (table, marker) = (table_of(store), marker(store, own));
    let Some(row) = engine.get(table, KEY)? else {
        return Ok(false);
    };
    let place = format!("{} store", store.as_str());
    let row_place = format!("table {table}, row marker");
    let value = verify_and_strip_checksum(&row).map_err(|detail| EngineError::corrupt(&row_place, detail))?;
    let found: Marker =
        codec::decode(Format::Raft, &value).map_err(|error| EngineError::undecodable(&row_place, &error))?;
    // A store of an earlier layout is converted here, and its marker rewritten.
    let layout = Format::Store.check(found.layout.into());
    layout.map_err(|error| EngineError::undecodable(&place, &error))?;
    if found != marker {
        let detail = format!(
            "is the {} store of node {} of cluster {} of mesh {}",
            found.store, found.node, found.cluster, found.mesh
        );
        return Err(EngineError::Incompatible { place, detail });
    }
    Ok(true)
}
