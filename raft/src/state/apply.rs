//! Applies log entries to the state.

use std::sync::Arc;
use std::time::Duration;

use openraft::EntryPayload;
use openraft::entry::RaftEntry;
use openraft::storage::ApplyResponder;
use statemachine::clock::LastStamp;
use statemachine::codec::{self, Format};
use statemachine::rows::TYPICAL_ROW_COUNT;
use statemachine::seed::Step;
use statemachine::{ApplyOutcome, Entry, FEATURE_LEVEL, RecordedUnit, Role, State, TimelineId};

use crate::engine::checksum::append_checksum;
use crate::engine::{Batch, Durability, Engine, EngineError, Table};
use crate::env::Clock;
use crate::state::generation::{Generation, Generations};
use crate::state::history::History;
use crate::state::last_stamp;
use crate::state::publish::Publisher;
use crate::state::rows::{CURRENT, CurrentRow, TABLES, engine_table, full_key, generation_range};
use crate::state::seed_metadata::SeedMetadata;
use crate::state::view::Published;
use crate::types::entry::LogEntry;
use crate::types::{LogId, Reply, StoredMembership, StoredMembershipRow, TypeConfig};

/// A larger entry is never applied on an async worker thread.
const QUICK_ENTRY_BYTES_MAX: usize = 4096;

/// Owns the mutable state, and applies entries to it.
pub(crate) struct Applier {
    pub engine: Arc<dyn Engine>,
    pub clock: Arc<dyn Clock>,
    pub publisher: Publisher,
    pub state: State,
    pub applied: Option<LogId>,
    pub last_stamp: LastStamp,
    pub last_snapshot: Option<LogId>,
    pub membership: StoredMembership,
    pub generation: Arc<Generation>,
    pub generations: Arc<Generations>,
    pub seed_metadata: Arc<SeedMetadata>,
    /// The generation that holds the rows of the seeding in progress.
    pub staging: Option<Arc<Generation>>,
    /// Generations that the pending batch stops using. Their rows must stay until it is written.
    pub replaced: Vec<Arc<Generation>>,
    /// Bytes written since the last flush began.
    pub unflushed_bytes: usize,
    /// When the last flush began.
    pub flushed_at: Duration,
    /// Modifies entries before they are applied, to simulate memory corruption.
    #[cfg(feature = "simulation")]
    pub tamper: Option<Tamper>,
}

/// A hook that modifies entries.
#[cfg(feature = "simulation")]
pub(crate) type Tamper = Box<dyn FnMut(&mut Entry) + Send>;

/// An entry to apply, and the responder of its local proposer, if any.
pub(crate) type ApplyItem = (LogEntry, Option<ApplyResponder<TypeConfig>>);

impl Applier {
    /// Applies a run of entries: writes their rows as one batch, publishes one view, and responds to the proposers.
    ///
    /// # Errors
    /// [`EngineError::Corrupt`] if a committed entry does not decode. The state is then unusable, and the node must
    /// stop.
    pub(crate) fn apply(&mut self, items: Vec<ApplyItem>) -> Result<(), EngineError> {
        let mut batch = Batch::new();
        let mut units = Vec::new();
        let mut outcomes = Vec::new();
        for (entry, responder) in items {
            let before = active_timeline(&self.state);
            let outcome = self.apply_entry(&entry, &mut batch, &mut units)?;
            self.advance_to(entry.log_id());
            if let Some(responder) = responder {
                // A node that has just committed this cluster's activation may serve. Only the proposer knows that the
                // entry is new: other nodes may be replaying an old log.
                if active_timeline(&self.state).is_some_and(|now| Some(now) != before) {
                    self.publisher.mark_cleared_to_serve();
                }
                outcomes.push((responder, outcome));
            }
        }
        self.write(batch)?;
        self.publish(units, outcomes);
        Ok(())
    }

    /// Applies the quick commands at the front of `items` and removes them. Never waits for the disk, so an async task
    /// may call it. If the engine would wait, nothing is changed and all items stay for [`Applier::apply`].
    pub(crate) fn apply_quick(&mut self, items: &mut Vec<ApplyItem>) -> Result<(), EngineError> {
        if self.staging.is_some() {
            return Ok(());
        }
        let before = (self.state.clone(), self.applied, self.last_stamp);
        let mut batch = Batch::with_capacity(items.len() * TYPICAL_ROW_COUNT + 1);
        let mut outcomes = Vec::with_capacity(items.len());
        for (entry, _) in items.iter() {
            let Some(command) = quick_command(entry) else { break };
            outcomes.push(self.run_state_machine(&command, entry.index(), &mut batch));
            self.advance_to(entry.log_id());
        }
        if outcomes.is_empty() {
            return Ok(());
        }
        batch.put(Table::StateMeta, CURRENT, self.current().encode());
        let bytes = batch.bytes();
        if !self.engine.try_write(batch)? {
            (self.state, self.applied, self.last_stamp) = before;
            return Ok(());
        }
        self.unflushed_bytes += bytes;
        let units = outcomes.iter().flat_map(ApplyOutcome::units).cloned().collect();
        let done = items.drain(..outcomes.len()).zip(outcomes);
        let outcomes = done.filter_map(|((_, responder), outcome)| Some((responder?, Some(outcome))));
        self.publish(units, outcomes);
        Ok(())
    }

    fn advance_to(&mut self, next: LogId) {
        debug_assert!(self.applied < Some(next), "{next} after {:?}", self.applied);
        self.applied = Some(next);
    }

    /// Publishes the state, then responds to the proposers.
    fn publish(
        &self,
        units: Vec<Arc<RecordedUnit>>,
        outcomes: impl IntoIterator<Item = (ApplyResponder<TypeConfig>, Option<ApplyOutcome>)>,
    ) {
        self.publisher.publish(self.published(), units);
        for (responder, outcome) in outcomes {
            responder.send(Reply(outcome));
        }
    }

    /// Returns the current state as readers get it.
    pub(crate) fn published(&self) -> Published {
        Published {
            state: self.state.clone(),
            applied: self.applied,
            last_stamp: self.last_stamp,
            history: self.history(),
        }
    }

    /// Runs the state machine on one entry, and adds its rows to the batch.
    fn run_state_machine(&mut self, entry: &Entry, log_index: u64, batch: &mut Batch) -> ApplyOutcome {
        let span = self.publisher.traces().apply_span(entry, log_index);
        let applied = span.in_scope(|| statemachine::apply(&mut self.state, entry));
        for row in applied.rows {
            let (table, key) = (engine_table(row.table), full_key(self.generation.0, &row.key));
            match row.value {
                Some(value) => batch.put(table, key, append_checksum(value)),
                None => batch.delete(table, key),
            }
        }

        if let Entry::Cluster(command) = entry {
            self.last_stamp = last_stamp::of_cluster_command(command.stamp(), &self.state, &*self.clock);
        } else if applied.outcome.units().next().is_some() {
            self.last_stamp = last_stamp::of_state(&self.state, &*self.clock);
        }
        applied.outcome
    }

    /// Writes the rows of the entries applied so far, together with the row that makes them current.
    fn write(&mut self, mut batch: Batch) -> Result<(), EngineError> {
        batch.put(Table::StateMeta, CURRENT, self.current().encode());
        self.unflushed_bytes += batch.bytes();
        self.engine.write(batch, Durability::Unlogged)?;
        for generation in self.replaced.drain(..) {
            self.generations.retire(&generation);
        }
        Ok(())
    }

    fn apply_entry(
        &mut self,
        entry: &LogEntry,
        batch: &mut Batch,
        units: &mut Vec<Arc<RecordedUnit>>,
    ) -> Result<Option<ApplyOutcome>, EngineError> {
        let log_id = entry.log_id();
        match entry.payload() {
            EntryPayload::Blank => Ok(None),
            EntryPayload::Membership(membership) => {
                self.membership = StoredMembership::new(Some(log_id), membership.clone());
                Ok(None)
            }
            EntryPayload::Normal(command) => {
                let mut decoded: Entry = codec::decode(Format::Entry, &command.0)
                    .map_err(|error| EngineError::undecodable(format!("table log, entry {}", log_id.index), &error))?;
                if statemachine::is_planted("clock-in-apply")
                    && let Entry::Command(proposal) = &mut decoded
                {
                    proposal.stamp.wall_ms = self.clock.wall_ms();
                }
                #[cfg(feature = "simulation")]
                let decoded = self.apply_tamper_hook(decoded);
                let level = decoded.level();
                if level > FEATURE_LEVEL {
                    return Err(EngineError::Incompatible {
                        place: format!("table log, entry {}", log_id.index),
                        detail: format!(
                            "the mesh is raised to feature level {level}, and this program goes up to {FEATURE_LEVEL}: run \
                             a newer one"
                        ),
                    });
                }
                let outcome = self.run_state_machine(&decoded, log_id.index, batch);
                if let (Entry::Seed(seed), ApplyOutcome::Seed(Ok(_))) = (decoded, &outcome) {
                    if matches!(seed.step, Step::Finish { .. }) {
                        // Switching to the seeded state reads the rows of earlier entries, so write them first.
                        self.write(std::mem::take(batch))?;
                    }
                    let outcome = self.apply_seed_step(log_id.index, seed.step, batch)?;
                    self.last_stamp = last_stamp::of_state(&self.state, &*self.clock);
                    return Ok(Some(ApplyOutcome::Seed(outcome)));
                }
                let units_before = units.len();
                units.extend(outcome.units().cloned());
                if units.len() > units_before {
                    // The cluster is replicating again or was promoted, so a staged seed is abandoned.
                    self.discard_seed(batch);
                }
                Ok(Some(outcome))
            }
        }
    }

    #[cfg(feature = "simulation")]
    fn apply_tamper_hook(&mut self, mut entry: Entry) -> Entry {
        if let Some(tamper) = &mut self.tamper {
            tamper(&mut entry);
        }
        entry
    }

    /// Builds the [`CurrentRow`] row.
    pub(crate) fn current(&self) -> CurrentRow {
        CurrentRow {
            generation: self.generation.0,
            applied: self.applied.map(Into::into),
            installed: self.last_snapshot.map(Into::into),
            revision: self.state.mesh.position().revision.0,
            membership: StoredMembershipRow::from(&self.membership),
            head: self.state.head_row(),
        }
    }

    pub(crate) fn history(&self) -> History {
        History {
            engine: self.engine.clone(),
            generation: self.generation.clone(),
            seed_metadata: self.seed_metadata.clone(),
        }
    }
}

/// Returns the entry's command if it is small and quick. [`Applier::apply`] reports an entry that does not decode.
fn quick_command(entry: &LogEntry) -> Option<Entry> {
    let EntryPayload::Normal(command) = entry.payload() else {
        return None;
    };
    if command.0.len() > QUICK_ENTRY_BYTES_MAX {
        return None;
    }
    let decoded = codec::decode(Format::Entry, &command.0).ok()?;
    matches!(&decoded, Entry::Command(proposal) if proposal.command.handler().is_constant_time()).then_some(decoded)
}

/// Returns the current timeline if the mesh has a topology and this cluster is active.
fn active_timeline(state: &State) -> Option<TimelineId> {
    (state.mesh.topology().is_some() && state.role() == Role::Active).then(|| state.mesh.position().timeline)
}

/// Removes all rows of a generation.
pub(crate) fn remove_generation(engine: &dyn Engine, generation: u32) -> Result<(), EngineError> {
    for table in TABLES {
        let range = generation_range(table, generation);
        engine.delete_range(table, &range.from, &range.to)?;
    }
    Ok(())
}
