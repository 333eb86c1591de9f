//! Background work on this node's history: pruning, compressing rows into blocks, and returning the freed space.
//!
//! One task does all three in bounded steps, so they never race. No progress is stored: the rows show what is left.

use std::sync::atomic::Ordering;
use std::sync::{Arc, Weak};
use std::time::Duration;

use statemachine::rows::history_key;
use statemachine::{MeshState, Revision};

use crate::engine::{Batch, Durability, Engine, EngineError, KeyRange, Table};
use crate::runtime::blocking::Threads;
use crate::state::blocks;
use crate::state::generation::Generation;
use crate::state::prune::prune;
use crate::state::rows::{full_key, generation_range};
use crate::state::shared::StateStore;

/// Number of revisions compressed per step. At least as many of the newest rows stay plain, for replication.
const PACK_REVISIONS: u64 = 256;
/// Space is returned whenever this many bytes of rows are removed. Removing takes space, which a full disk lacks.
const RECLAIM_EVERY_BYTES: usize = 32 << 20;
/// If a run has compressed fewer bytes, the engine's own compactions return the space soon enough.
const RECLAIM_PACKED_BYTES_MIN: usize = 4 << 20;
/// Pause while a backup, a snapshot or the scrub pins removed rows.
const PINNED_PAUSE: Duration = Duration::from_millis(200);

impl StateStore {
    /// Starts the upkeep if there are rows to prune or to compress.
    pub(crate) async fn start_upkeep_if_due(self: &Arc<Self>) -> std::io::Result<()> {
        let generation = {
            let applier = self.applier.lock();
            let (generation, mesh) = (&applier.generation, &applier.state.mesh);
            (is_pruning_due(generation, mesh) || is_packing_due(generation, mesh)).then(|| generation.clone())
        };
        let Some(generation) = generation.filter(|due| !due.1.busy.swap(true, Ordering::AcqRel)) else {
            return Ok(());
        };
        let (shared, run) = (Arc::downgrade(self), Run::new(generation));
        match self.threads {
            Threads::Dedicated => {
                // The error is latched as fatal.
                tokio::task::spawn_blocking(move || run.finish(&shared).ok());
                Ok(())
            }
            Threads::Inline => run.finish(&shared),
        }
    }
}

fn is_pruning_due(generation: &Generation, mesh: &MeshState) -> bool {
    generation.1.done.load(Ordering::Relaxed) < mesh.floor().0
}

fn is_packing_due(generation: &Generation, mesh: &MeshState) -> bool {
    let first = generation.1.packed.load(Ordering::Relaxed).max(mesh.floor().0);
    first + 2 * PACK_REVISIONS <= mesh.position().revision.0
}

/// One run of the upkeep. It lasts until nothing is due.
struct Run {
    generation: Arc<Generation>,
    /// The keys of removed history rows whose space has not been returned, and the bytes of those rows.
    removed: Option<(KeyRange, usize)>,
    /// Number of revisions pruned since the index was last reclaimed.
    pruned: u64,
}

impl Run {
    fn new(generation: Arc<Generation>) -> Self {
        Self {
            generation,
            removed: None,
            pruned: 0,
        }
    }

    /// Works until done or until the node stops. Holds no reference to the store between steps.
    fn finish(mut self, shared: &Weak<StateStore>) -> std::io::Result<()> {
        while let Some(shared) = shared.upgrade().filter(|shared| shared.fatal.get().is_none()) {
            let view = shared.publisher.view();
            let is_current = view.generation() == self.generation.0;
            let step = is_current.then(|| self.step(&*shared.engine, &view.state().mesh));
            if !step.unwrap_or(Ok(false)).map_err(|error| shared.record_fatal(error))? {
                break;
            }
        }
        self.generation.1.busy.store(false, Ordering::Release);
        Ok(())
    }

    /// Does the most urgent step. Returns false if there is none.
    fn step(&mut self, engine: &dyn Engine, mesh: &MeshState) -> Result<bool, EngineError> {
        let (floor, bytes) = (mesh.floor(), self.removed.as_ref().map_or(0, |(_, bytes)| *bytes));
        if bytes >= RECLAIM_EVERY_BYTES {
            self.reclaim_history(engine)?;
        } else if is_pruning_due(&self.generation, mesh) {
            self.generation.1.begin(floor);
            let (revisions, bytes) = prune(engine, &self.generation, floor)?;
            self.pruned += revisions;
            // The range includes what earlier runs left because it was too little.
            let done = Revision(self.generation.1.done.load(Ordering::Relaxed));
            self.removed = Some(self.extend_removed(Revision(0), done, bytes));
        } else if self
            .removed
            .as_ref()
            .is_some_and(|(range, _)| range.from == self.key(Revision(0)))
        {
            self.reclaim_history(engine)?;
        } else if self.pruned > mesh.position().revision.0.saturating_sub(floor.0) {
            // This rewrites the whole index, which pays only if most of it is gone.
            if reclaim(engine, &generation_range(Table::Index, self.generation.0))? {
                self.pruned = 0;
            }
        } else if is_packing_due(&self.generation, mesh) {
            self.pack(engine, mesh)?;
        } else if bytes >= RECLAIM_PACKED_BYTES_MIN {
            self.reclaim_history(engine)?;
        } else {
            return Ok(false);
        }
        Ok(true)
    }

    fn key(&self, revision: Revision) -> Vec<u8> {
        full_key(self.generation.0, &history_key(revision))
    }

    /// Returns the removed rows, with the revisions `from..to` added if they continue the range, or else in its place.
    fn extend_removed(&mut self, from: Revision, to: Revision, bytes: usize) -> (KeyRange, usize) {
        let (table, from, to) = (Table::History, self.key(from), self.key(to));
        match self.removed.take() {
            Some((range, before)) if range.from == from || range.to == from => {
                (KeyRange { to, ..range }, before + bytes)
            }
            Some(_) | None => (KeyRange { table, from, to }, bytes),
        }
    }

    fn reclaim_history(&mut self, engine: &dyn Engine) -> Result<(), EngineError> {
        if let Some((range, _)) = &self.removed
            && reclaim(engine, range)?
        {
            self.removed = None;
        }
        Ok(())
    }

    /// Replaces the oldest plain rows with blocks, in one write. After a start, the first call only finds those rows.
    fn pack(&mut self, engine: &dyn Engine, mesh: &MeshState) -> Result<(), EngineError> {
        let known = self.generation.1.packed.load(Ordering::Relaxed);
        if known < mesh.floor().0 {
            let first = self.first_plain(engine, mesh)?;
            self.generation.1.packed.store(first.0, Ordering::Relaxed);
            return Ok(());
        }
        let (first, end) = (Revision(known), Revision(known + PACK_REVISIONS));
        let (from, to) = (self.key(first), self.key(end));
        let rows = engine.scan(Table::History, &from, &to, PACK_REVISIONS as usize)?;
        if rows.len() as u64 != PACK_REVISIONS || rows.iter().any(|(key, _)| blocks::is_block(key)) {
            let detail = format!("a row is missing among the revisions from {first} to {end}");
            return Err(EngineError::corrupt("table history", detail));
        }
        let bytes = rows.iter().map(|(_, sealed)| sealed.len()).sum();
        let mut batch = Batch::new();
        batch.delete_range(Table::History, from, to);
        blocks::put(&mut batch, rows);
        // Unlogged, because the plain rows are as good if a crash loses this write.
        engine.write(batch, Durability::Unlogged)?;
        self.generation.1.packed.store(end.0, Ordering::Relaxed);
        self.removed = Some(self.extend_removed(first, end, bytes));
        Ok(())
    }

    /// Returns the first retained revision that is in no block, by binary search.
    fn first_plain(&self, engine: &dyn Engine, mesh: &MeshState) -> Result<Revision, EngineError> {
        let (mut low, mut high) = (mesh.floor(), mesh.position().revision.next());
        let end = generation_range(Table::History, self.generation.0).to;
        while low < high {
            let middle = Revision(low.0.midpoint(high.0));
            match engine.scan(Table::History, &self.key(middle), &end, 1)?.first() {
                Some((key, _)) if blocks::is_block(key) => low = blocks::last_revision(key).next(),
                Some(_) | None => high = middle,
            }
        }
        Ok(low)
    }
}

/// Returns the space of a range's removed rows. Pauses and returns false if they are pinned.
fn reclaim(engine: &dyn Engine, range: &KeyRange) -> Result<bool, EngineError> {
    let is_done = engine.reclaim(range)?;
    if !is_done {
        std::thread::sleep(PINNED_PAUSE);
    }
    Ok(is_done)
}
