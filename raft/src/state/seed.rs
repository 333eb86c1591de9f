//! Applies the entries of a seeding.
//!
//! Each chunk is written into a second generation of rows. The last entry verifies that generation, adds the cluster
//! partition and the tails to it, and makes it current by one row. A step that a crash interrupts is applied again
//! from the log, and writes the same rows.

mod finish;

use std::sync::Arc;

use statemachine::backup::{Header, Row};
use statemachine::rows::Table as StateTable;
use statemachine::seed::{Outcome, Progress, Refused, Step};

use crate::engine::checksum::append_checksum;
use crate::engine::{Batch, EngineError, Table};
use crate::state::apply::Applier;
use crate::state::blocks;
use crate::state::generation::Generation;
use crate::state::rows::{engine_table, full_key};
use crate::state::seed_metadata::put_staging;

/// A seed below this feature level keeps its history as plain rows. An older release may have staged the seed's first
/// chunks that way, and no block may follow a plain row.
const BLOCKS_LEVEL: u32 = 4;

/// The reason why a step did not succeed.
#[derive(Debug, thiserror::Error)]
enum StepError {
    /// The seed is at fault. Every node reaches this result.
    #[error(transparent)]
    Refused(#[from] Refused),
    /// This node's disk is at fault.
    #[error(transparent)]
    Engine(#[from] EngineError),
}

impl Applier {
    /// Applies the step at log index `index`. For the last step, the rows of all earlier entries must be in the engine.
    pub(super) fn apply_seed_step(
        &mut self,
        index: u64,
        step: Step,
        batch: &mut Batch,
    ) -> Result<Result<Outcome, Refused>, EngineError> {
        let staged = self.seed_metadata.seeding.clone().zip(self.staging.clone());
        let outcome = match (step, staged) {
            (Step::Begin(header), _) => Ok(self.begin_seed(index, *header, batch)),
            (Step::Chunk { id, rows }, Some((progress, staging))) if id == progress.id => {
                self.stage_chunk(progress, &staging, rows, batch)
            }
            (Step::Finish { id, wall_ms }, Some((progress, staging))) if id == progress.id => {
                self.finish_seed(&progress, staging, (index, wall_ms), batch)
            }
            // A late step must not disturb the seeding that replaced its own.
            (Step::Chunk { .. } | Step::Finish { .. }, _) => return Ok(Err(Refused::Superseded)),
        };
        match outcome {
            Ok(outcome) => Ok(Ok(outcome)),
            Err(StepError::Engine(error)) => Err(error),
            Err(StepError::Refused(reason)) => {
                tracing::warn!(%reason, "seed refused");
                self.discard_seed(batch);
                Ok(Err(reason))
            }
        }
    }

    /// Ends the seeding in progress, if any, and releases its rows.
    pub(super) fn discard_seed(&mut self, batch: &mut Batch) {
        if let Some(staging) = self.staging.take() {
            self.replaced.push(staging);
            put_staging(batch, None);
            self.set_progress(None, batch);
        }
    }

    fn begin_seed(&mut self, id: u64, header: Header, batch: &mut Batch) -> Outcome {
        tracing::info!(source = %header.cluster, revision = %header.position.revision, "seeding started");
        self.discard_seed(batch);
        let staging = self.generations.allocate();
        put_staging(batch, Some(&staging));
        self.staging = Some(staging);
        self.set_progress(Some(Progress::new(id, header)), batch);
        Outcome::Staged
    }

    fn stage_chunk(
        &mut self,
        mut progress: Progress,
        staging: &Generation,
        rows: Vec<Row>,
        batch: &mut Batch,
    ) -> Result<Outcome, StepError> {
        let mut history = Vec::new();
        for row in rows {
            let unknown = || Refused::Damaged("it has a row of an unknown table".to_owned());
            let table = row.table().ok_or_else(unknown)?;
            if table == StateTable::History {
                for key in progress.extend(&row)? {
                    batch.put(Table::Index, full_key(staging.0, &key), append_checksum(Vec::new()));
                }
            }
            let (key, sealed) = (full_key(staging.0, &row.key), append_checksum(row.value));
            match table == StateTable::History {
                true => history.push((key.into(), sealed)),
                false => batch.put(engine_table(table), key, sealed),
            }
        }
        if progress.header.feature_level < BLOCKS_LEVEL {
            for (key, value) in history {
                batch.put(Table::History, key, value);
            }
        } else {
            blocks::put(batch, history);
        }
        self.set_progress(Some(progress), batch);
        Ok(Outcome::Staged)
    }

    fn set_progress(&mut self, progress: Option<Progress>, batch: &mut Batch) {
        Arc::make_mut(&mut self.seed_metadata).seeding = progress;
        self.seed_metadata.put(batch, self.generation.0);
    }
}
