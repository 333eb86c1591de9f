//! Installs a snapshot. Its rows are written beside the current ones, verified, and then made current by one row. An
//! interruption leaves the current state unchanged.

use std::io;
use std::sync::Arc;

use bytes::Bytes;
use statemachine::State;

use crate::engine::checksum::append_checksum;
use crate::engine::{Batch, Durability, EngineError, Table};
use crate::state::apply::Applier;
use crate::state::generation::Generation;
use crate::state::last_stamp;
use crate::state::load;
use crate::state::rows::{CURRENT, CurrentRow, full_key};
use crate::state::seed_metadata::{SeedMetadata, put_staging};
use crate::state::shared::StateStore;
use crate::state::snapshot::{OutgoingSnapshot, STAGED, decode_chunk, table_of};
use crate::types::{LogId, SnapshotMeta, StoredMembership};

/// Guard that publishes the number of received snapshot bytes until it is dropped.
pub(crate) struct ArrivalGuard(Arc<StateStore>);

impl ArrivalGuard {
    fn begin(shared: Arc<StateStore>) -> Self {
        *shared.received_bytes.lock() = Some(0);
        Self(shared)
    }

    fn add(&self, bytes: usize) {
        if let Some(arrived) = &mut *self.0.received_bytes.lock() {
            *arrived += u64::try_from(bytes).unwrap_or(u64::MAX);
        }
    }
}

impl Drop for ArrivalGuard {
    fn drop(&mut self) {
        *self.0.received_bytes.lock() = None;
    }
}

/// A snapshot being received. If it is dropped unfinished, its rows are removed later.
pub(crate) struct IncomingSnapshot {
    shared: Arc<StateStore>,
    current: CurrentRow,
    generation: Arc<Generation>,
    /// The generation for the rows of a staged seed, once one of them has arrived.
    staging: Option<Arc<Generation>>,
    chunks: u64,
    arriving: ArrivalGuard,
}

/// A fully received snapshot that matches its description.
pub(crate) struct StagedSnapshot {
    current: CurrentRow,
    generation: Arc<Generation>,
    staging: Option<Arc<Generation>>,
    annex: SeedMetadata,
    state: State,
    membership: StoredMembership,
    _arriving: ArrivalGuard,
}

impl StagedSnapshot {
    /// Returns the snapshot's metadata for openraft.
    pub(crate) fn meta(&self) -> SnapshotMeta {
        let last_log_id = self.current.applied.map(LogId::from);
        SnapshotMeta {
            last_log_id,
            last_membership: self.membership.clone(),
        }
    }
}

/// The reason why a chunk was not accepted.
#[derive(Debug, thiserror::Error)]
pub(crate) enum StageError {
    /// The chunk is damaged or out of order. The sender must start over.
    #[error("{0}")]
    Refused(String),
    /// The disk failed, or the state is of a feature level that this program does not know.
    #[error(transparent)]
    Engine(#[from] EngineError),
}

impl IncomingSnapshot {
    /// Begins a new generation. `current` is the sender's.
    pub(crate) fn begin(shared: Arc<StateStore>, current: CurrentRow) -> Self {
        let generation = shared.generations.allocate();
        Self {
            arriving: ArrivalGuard::begin(shared.clone()),
            shared,
            current,
            generation,
            staging: None,
            chunks: 0,
        }
    }

    /// Writes the rows of chunk `number` (from 0). Blocks.
    pub(crate) fn write_chunk(&mut self, number: u64, chunk: &Bytes) -> Result<(), StageError> {
        if number != self.chunks {
            return Err(StageError::Refused(format!(
                "received chunk {number}, expected {}",
                self.chunks
            )));
        }
        let damaged = |detail| StageError::Refused(format!("chunk {number} is damaged: {detail}"));
        let mut batch = Batch::new();
        for row in decode_chunk(chunk).map_err(damaged)? {
            let Some(table) = table_of(row.table & !STAGED) else {
                return Err(damaged(format!("table {} is not known to this release", row.table)));
            };
            let generation = match row.table & STAGED {
                0 => self.generation.0,
                _ => self.staging.get_or_insert_with(|| self.shared.generations.allocate()).0,
            };
            batch.put(table, full_key(generation, &row.key), append_checksum(row.value.into()));
        }
        self.shared.engine.write(batch, Durability::Unlogged)?;
        self.arriving.add(chunk.len());
        self.chunks += 1;
        Ok(())
    }

    /// Reads all rows back and verifies them. `chunks` is the sender's chunk count. Blocks.
    pub(crate) fn finish(self, chunks: u64) -> Result<StagedSnapshot, StageError> {
        if chunks != self.chunks {
            return Err(StageError::Refused(format!(
                "{chunks} chunks were sent, but {} were received",
                self.chunks
            )));
        }
        let mut current = self.current;
        current.generation = self.generation.0;
        current.installed = current.applied;
        let membership = current.membership.clone();
        let membership = StoredMembership::try_from(membership).map_err(StageError::Refused)?;
        let refused = |error: EngineError| match error {
            // Resending does not help after an I/O error or with an unsupported feature level.
            EngineError::Io { .. } | EngineError::Incompatible { .. } => StageError::Engine(error),
            EngineError::Corrupt { .. } => StageError::Refused(error.to_string()),
        };
        let state = load::load_generation(&*self.shared.engine, &current).map_err(refused)?;
        let annex = SeedMetadata::read(&*self.shared.engine, current.generation).map_err(refused)?;
        // A seeding that has just begun has no rows yet.
        let staging = || self.staging.unwrap_or_else(|| self.shared.generations.allocate());
        Ok(StagedSnapshot {
            staging: annex.seeding.is_some().then(staging),
            annex,
            current,
            generation: self.generation,
            state,
            membership,
            _arriving: self.arriving,
        })
    }
}

/// Stages a snapshot that this process exported itself.
pub(crate) async fn stage_outgoing(
    shared: &Arc<StateStore>,
    mut outgoing: OutgoingSnapshot,
) -> io::Result<StagedSnapshot> {
    let mut stage = IncomingSnapshot::begin(shared.clone(), outgoing.current.clone());
    let mut number = 0;
    while let Some(chunk) = outgoing.next().await? {
        stage = shared
            .threads
            .run(move || stage.write_chunk(number, &chunk).map(|()| stage))
            .await?
            .map_err(|e| io::Error::other(e.to_string()))?;
        number += 1;
    }
    let finished = shared.threads.run(move || stage.finish(number)).await?;
    finished.map_err(|e| io::Error::other(e.to_string()))
}

/// Makes a staged snapshot current. Blocks.
///
/// # Errors
/// The disk failed. The current state is then unknown until the store is reopened.
pub(crate) fn switch_to_snapshot(shared: &StateStore, staged: StagedSnapshot) -> Result<(), EngineError> {
    let StagedSnapshot {
        current,
        generation,
        staging,
        annex,
        state,
        membership,
        _arriving,
    } = staged;
    let last = current.applied.map(LogId::from);
    let mut batch = Batch::new();
    batch.put(Table::StateMeta, CURRENT, current.encode());
    put_staging(&mut batch, staging.as_deref());
    shared.engine.write(batch, Durability::Unlogged)?;
    // Flushes the rows and the row that makes them current atomically.
    shared.engine.flush()?;

    let mut applier = shared.applier.lock();
    let old = std::mem::replace(&mut applier.generation, generation);
    if let Some(replaced) = std::mem::replace(&mut applier.staging, staging) {
        shared.generations.retire(&replaced);
    }
    applier.seed_metadata = Arc::new(annex);
    applier.state = state;
    applier.applied = last;
    applier.last_snapshot = last;
    applier.membership = membership;
    applier.unflushed_bytes = 0;
    publish(&mut applier);
    drop(applier);
    shared.generations.retire(&old);
    shared.advance_durable(last);
    shared.mark_has_snapshot();
    Ok(())
}

fn publish(applier: &mut Applier) {
    applier.last_stamp = last_stamp::of_state(&applier.state, &*applier.clock);
    // Publishes no units. Subscribers detect the gap in revisions, and read it from the view.
    applier.publisher.publish(applier.published(), Vec::new());
}
