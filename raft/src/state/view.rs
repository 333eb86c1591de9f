//! Read access to the state at one log position, and to the history up to it.

mod replica;

use std::ops::RangeInclusive;
use std::sync::Arc;

use statemachine::clock::LastStamp;
use statemachine::record::Kind;
use statemachine::rows::history_key;
use statemachine::{FEATURE_LEVEL_MIN, Position, Record, RecordedUnit, Revision, State};

use crate::engine::{EngineError, KeyRange, Table};
use crate::error::Error;
use crate::state::history::History;
use crate::state::rows::generation_range;
use crate::types::LogId;

pub use self::replica::TrailEntry;

/// The state after some log entry, and the history that led to it. Cheap to clone; never changes.
///
/// History reads block on the state store, for microseconds if cached. Read long ranges on a blocking thread.
#[derive(Clone)]
pub struct View {
    pub(crate) inner: Arc<Published>,
}

/// The data published after one apply batch.
pub(crate) struct Published {
    pub(crate) state: State,
    pub(crate) applied: Option<LogId>,
    pub(crate) last_stamp: LastStamp,
    pub(crate) history: History,
}

impl std::fmt::Debug for View {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("View")
            .field("position", &self.position())
            .field("applied_index", &self.applied_index())
            .finish_non_exhaustive()
    }
}

impl View {
    /// The whole state.
    pub fn state(&self) -> &State {
        &self.inner.state
    }

    /// The mesh's position in its history.
    pub fn position(&self) -> Position {
        self.inner.state.mesh.position()
    }

    /// Returns true if the mesh exists, and its feature level is too low for this release to serve it.
    pub fn is_below_minimum_level(&self) -> bool {
        let mesh = self.inner.state.mesh.mesh();
        mesh.is_some_and(|mesh| mesh.feature_level < FEATURE_LEVEL_MIN)
    }

    /// The log index of the last entry this state contains.
    pub fn applied_index(&self) -> Option<u64> {
        self.inner.applied.map(|id| id.index)
    }

    /// Returns the oldest revision whose history is available.
    pub fn oldest(&self) -> Revision {
        self.state().mesh.floor().max(self.inner.history.oldest())
    }

    /// Returns the generation of this view's rows.
    pub(super) fn generation(&self) -> u32 {
        self.inner.history.generation.0
    }

    /// Estimates the disk space of the history from a revision on, with its share of the index. It leaves out rows
    /// that are not flushed yet.
    pub fn history_bytes(&self, first: Revision) -> u64 {
        let history = &self.inner.history;
        let whole = |table| generation_range(table, self.generation());
        let from = history.key(&history_key(first));
        let part = KeyRange {
            from,
            ..whole(Table::History)
        };
        let [part, all, index] =
            [part, whole(Table::History), whole(Table::Index)].map(|range| history.engine.size(&range));
        let share = u128::from(index) * u128::from(part) / u128::from(all.max(1));
        part.saturating_add(u64::try_from(share).unwrap_or(index))
    }

    /// Fails if `first` is compacted. Call it after a read, because rows are pruned concurrently.
    fn check_not_compacted(&self, first: Revision) -> Result<(), Error> {
        let oldest = self.oldest();
        if first < oldest {
            return Err(Error::Compacted { oldest });
        }
        Ok(())
    }

    /// Returns the unit of a revision, or `None` if it is later than this view or below the compaction floor.
    ///
    /// # Errors
    /// [`Error::History`]: the row could not be read, or is damaged.
    pub fn unit(&self, revision: Revision) -> Result<Option<Arc<RecordedUnit>>, Error> {
        if revision > self.position().revision {
            return Ok(None);
        }
        let unit = self.inner.history.unit(revision).map_err(history_error)?;
        Ok(unit.filter(|_| revision >= self.oldest()))
    }

    /// Returns at most `limit` units of a range, oldest first. Omits revisions later than this view.
    ///
    /// # Errors
    /// [`Error::Compacted`]: the range begins below the floor. [`Error::History`]: a row could not be read, or is
    /// damaged.
    pub fn units(&self, range: RangeInclusive<Revision>, limit: usize) -> Result<Vec<Arc<RecordedUnit>>, Error> {
        let (first, last) = range.into_inner();
        let last = last.min(self.position().revision);
        if first > last {
            return Ok(Vec::new());
        }
        let units = self.inner.history.units(first, last, limit).map_err(history_error)?;
        self.check_not_compacted(first)?;
        Ok(units)
    }

    /// Returns at most `limit` units of a range, newest first. Omits revisions later than this view.
    ///
    /// # Errors
    /// [`Error::Compacted`]: the requested units extend below the floor. [`Error::History`]: a row could not be read,
    /// or is damaged.
    pub fn units_newest_first(
        &self,
        range: RangeInclusive<Revision>,
        limit: usize,
    ) -> Result<Vec<Arc<RecordedUnit>>, Error> {
        let (first, last) = range.into_inner();
        let last = last.min(self.position().revision);
        // Revisions have no gaps: the newest `limit` are the last `limit` numbers.
        let span = u64::try_from(limit).unwrap_or(u64::MAX);
        let first = first.max(Revision(last.0.saturating_add(1).saturating_sub(span)));
        let mut units = self.units(first..=last, limit)?;
        units.reverse();
        Ok(units)
    }

    /// Visits all units of a range, oldest first. Stops at the first error.
    ///
    /// # Errors
    /// Any error of `visit`. [`Error::Compacted`]: the floor has passed an unvisited revision. [`Error::History`]: a
    /// row could not be read, or is damaged.
    pub fn each_unit(
        &self,
        range: RangeInclusive<Revision>,
        mut visit: impl FnMut(RecordedUnit) -> Result<(), Error>,
    ) -> Result<(), Error> {
        let (first, last) = range.into_inner();
        let last = last.min(self.position().revision);
        // A block may still hold rows below the floor.
        if first <= last {
            self.check_not_compacted(first)?;
        }
        let mut next = first;
        let mut stopped = None;
        let outcome = self.inner.history.each_unit(first, last, |unit| {
            let revision = unit.unit.position.revision;
            let checked = if revision == next {
                Ok(())
            } else {
                self.check_not_compacted(next)
            };
            next = revision.next();
            checked.and_then(|()| visit(unit)).map_err(|e| {
                stopped = Some(e);
                EngineError::corrupt("visit", "stopped by the reader")
            })
        });
        match stopped {
            Some(error) => Err(error),
            None => {
                outcome.map_err(history_error)?;
                if next <= last {
                    self.check_not_compacted(next)
                } else {
                    Ok(())
                }
            }
        }
    }

    /// Returns a record as of a revision, or `None` if it did not exist then.
    ///
    /// # Errors
    /// [`Error::Compacted`]: the revision is below the floor. [`Error::History`]: a row could not be read, or is
    /// damaged.
    pub fn record_at(&self, kind: Kind, id: &str, revision: Revision) -> Result<Option<Record>, Error> {
        let head = self.position().revision;
        let revision = revision.min(head);
        self.check_not_compacted(revision)?;
        let (mesh, history) = (&self.state().mesh, &self.inner.history);
        let found = history
            .record_at((kind, id), revision, mesh.floor(), (head, mesh.record(kind, id)))
            .map_err(history_error)?;
        self.check_not_compacted(revision)?;
        Ok(found)
    }

    /// Returns at most `limit` retained revisions before `below` that changed a record, newest first.
    ///
    /// # Errors
    /// [`Error::History`]: a row could not be read, or is damaged.
    pub fn changes_before(&self, kind: Kind, id: &str, below: Revision, limit: usize) -> Result<Vec<Revision>, Error> {
        let below = below.min(self.position().revision.next());
        self.inner
            .history
            .changes_before(kind, id, self.oldest()..below, limit)
            .map_err(history_error)
    }

    /// The revisions of a range that changed a record, oldest first, at most `limit`.
    ///
    /// # Errors
    /// [`Error::Compacted`]: the range begins below the floor. [`Error::History`]: a row could not be read, or is
    /// damaged.
    pub fn changes_of(
        &self,
        kind: Kind,
        id: &str,
        range: RangeInclusive<Revision>,
        limit: usize,
    ) -> Result<Vec<Arc<RecordedUnit>>, Error> {
        let (first, last) = range.into_inner();
        let last = last.min(self.position().revision);
        if first > last {
            return Ok(Vec::new());
        }
        let units = self
            .inner
            .history
            .changes_of(kind, id, first, last, limit)
            .map_err(history_error)?;
        self.check_not_compacted(first)?;
        Ok(units)
    }

    /// Returns the oldest retained revision at or after `mesh_time_ms`, or the next revision if there is none. Mesh
    /// time never decreases, so this is a binary search.
    ///
    /// # Errors
    /// [`Error::Compacted`]: the floor moved meanwhile. [`Error::History`]: a row could not be read, or is damaged.
    pub fn first_since(&self, mesh_time_ms: u64) -> Result<Revision, Error> {
        let mut low = self.oldest();
        let mut end = self.position().revision.next();
        while low < end {
            let middle = Revision(low.0 + (end.0 - low.0) / 2);
            let unit = self.inner.history.unit(middle).map_err(history_error)?;
            let Some(unit) = unit else {
                self.check_not_compacted(middle)?;
                return Err(Error::History(format!("revision {middle} is missing")));
            };
            if unit.unit.stamp.mesh_time_ms < mesh_time_ms {
                low = middle.next();
            } else {
                end = middle;
            }
        }
        Ok(low)
    }
}

fn history_error(error: EngineError) -> Error {
    tracing::error!(%error, "history could not be read");
    Error::History(error.to_string())
}
