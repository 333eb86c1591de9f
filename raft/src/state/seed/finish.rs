//! The last entry of a seeding: verification, the tail, and the switch.

use std::sync::Arc;

use bytes::Bytes;
use statemachine::rows::{Table as StateTable, history_key, index_revision};
use statemachine::seed::{self, Outcome, Progress, Refused, SeedSummary, TAILS_MAX, Tail};
use statemachine::{LoadError, Loader, MeshState, RECENT_MAX, Revision};

use super::StepError;
use crate::engine::{Batch, Durability, EngineError, KeyRange, Row, Table};
use crate::state::apply::Applier;
use crate::state::blocks;
use crate::state::generation::Generation;
use crate::state::history::History;
use crate::state::rows::{bare_key, checked_value, full_key, generation_range};
use crate::state::seed_metadata::{SeedMetadata, put_staging, tail_key, tail_range};

/// Rows held in memory at once. A row has at most about 1 MiB.
const PAGE_ROWS: usize = 64;

impl Applier {
    /// Switches to the staged generation. The switch takes effect on disk when the caller writes `batch`.
    pub(super) fn finish_seed(
        &mut self,
        progress: &Progress,
        staging: Arc<Generation>,
        (index, wall_ms): (u64, u64),
        batch: &mut Batch,
    ) -> Result<Outcome, StepError> {
        let mesh = self.load_seed(progress, staging.0)?;
        seed::check_replaces(&self.state, &mesh)?;
        let fork = self.find_fork(&mesh, &staging)?;
        let tail = Tail::after(fork, &self.state, wall_ms).filter(|_| !statemachine::is_planted("dropped-tail"));
        let (tails, evicted) = self.copy_tails(tail.as_ref(), staging.0)?;
        let partition = generation_range(Table::Cluster, self.generation.0);
        self.copy(partition, Table::Cluster, |key| full_key(staging.0, key))?;

        self.seed_metadata = Arc::new(SeedMetadata {
            seeded_at: index,
            tails,
            seeding: None,
        });
        self.seed_metadata.put(batch, staging.0);
        put_staging(batch, None);
        self.staging = None;
        self.replaced.push(std::mem::replace(&mut self.generation, staging));
        self.state.mesh = mesh;

        let position = self.state.mesh.position();
        let cut_units = tail.as_ref().map_or(0, Tail::unit_count);
        tracing::info!(revision = %position.revision, cut_units, "seeding finished");
        if let Some(evicted) = &evicted {
            tracing::warn!(tail = %evicted.id, units = evicted.unit_count(), limit = TAILS_MAX, "oldest tail evicted");
        }
        Ok(Outcome::Switched(Box::new(SeedSummary {
            position,
            tail,
            evicted,
        })))
    }

    /// Builds the mesh state from the staged rows, and checks its digest.
    fn load_seed(&self, progress: &Progress, staging: u32) -> Result<MeshState, StepError> {
        let damaged = |error: LoadError| Refused::Damaged(error.to_string());
        let last = progress.header.position.revision;
        let recent = history_from(staging, Revision(last.0.saturating_sub(RECENT_MAX as u64)));
        let records = generation_range(Table::Records, staging);
        let mut loader = Loader::new();
        for (name, range) in [(StateTable::Records, records), (StateTable::History, recent)] {
            let table = range.table;
            self.each_page(range, |page| {
                for (key, sealed) in page {
                    let bytes = checked_value(table, key, sealed)?;
                    loader.load_row(name, &bare_key(key), &bytes).map_err(damaged)?;
                }
                Ok(())
            })?;
        }
        let loaded = loader.finish(Some(&progress.header.head)).map_err(damaged)?;
        progress.check_complete(&loaded)?;
        Ok(loaded.mesh)
    }

    /// Returns the last revision that the current history shares with the seed.
    ///
    /// Timelines give an upper bound. Chains are compared as well, because a cluster that was started from old copies
    /// of all its disks rewrites revisions within one timeline.
    fn find_fork(&self, seed: &MeshState, staging: &Arc<Generation>) -> Result<Revision, EngineError> {
        let own = self.history();
        let staged = History {
            generation: staging.clone(),
            ..own.clone()
        };
        let chain = |history: &History, revision| history.hashes(Revision(revision)).map(|at| at.map(|at| at.chain));
        // Rows below a floor are still present on some nodes, so they must not affect the result.
        let mut low = self.state.mesh.floor().max(seed.floor()).0;
        let mut first_cut = seed::last_shared_revision(&self.state.mesh, seed).next().0;
        while low < first_cut {
            let middle = low.midpoint(first_cut);
            if chain(&own, middle)? == chain(&staged, middle)? {
                low = middle + 1;
            } else {
                first_cut = middle;
            }
        }
        Ok(Revision(first_cut - 1))
    }

    /// Writes the earlier tails and a new one into the staged generation. Returns the kept tails and the evicted one.
    fn copy_tails(&self, new: Option<&Tail>, staging: u32) -> Result<(Vec<Tail>, Option<Tail>), StepError> {
        let mut tails = self.seed_metadata.tails.clone();
        let evicted = (new.is_some() && tails.len() >= TAILS_MAX).then(|| tails.remove(0));
        for tail in &tails {
            let rows = tail_range(self.generation.0, tail.id, tail.first);
            self.copy(rows, Table::Index, |key| full_key(staging, key))?;
        }
        if let Some(tail) = new {
            let key = |key: &Bytes| tail_key(staging, tail.id, index_revision(key).unwrap_or_default());
            self.copy(history_from(self.generation.0, tail.first), Table::Index, key)?;
            tails.push(tail.clone());
        }
        Ok((tails, evicted))
    }

    /// Copies rows with their checksums. `new_key` maps a key without generation to a full key in table `to`.
    fn copy(&self, from: KeyRange, to: Table, new_key: impl Fn(&Bytes) -> Vec<u8>) -> Result<(), StepError> {
        self.each_page(from, |page| {
            let mut batch = Batch::new();
            for (key, sealed) in page {
                batch.put(to, new_key(&bare_key(key)), sealed.clone());
            }
            Ok(self.engine.write(batch, Durability::Unlogged)?)
        })
    }

    /// Visits a range page by page, and reports progress to the watchdog after each page.
    fn each_page(
        &self,
        mut range: KeyRange,
        mut visit: impl FnMut(&[Row]) -> Result<(), StepError>,
    ) -> Result<(), StepError> {
        loop {
            let page = blocks::scan(&*self.engine, range.table, &range.from, &range.to, PAGE_ROWS)?;
            let Some((last, _)) = page.last() else {
                return Ok(());
            };
            range.from = [&last[..], &[0]].concat();
            visit(&page)?;
            self.publisher.report_progress();
        }
    }
}

fn history_from(generation: u32, first: Revision) -> KeyRange {
    KeyRange {
        from: full_key(generation, &history_key(first)),
        ..generation_range(Table::History, generation)
    }
}
