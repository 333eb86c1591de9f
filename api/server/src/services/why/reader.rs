//! Reads of single records from the history's index, within a budget.

use std::sync::Arc;

use raft::View;
use statemachine::{Change, Record, RecordedUnit, Revision, record::Kind};

use crate::{
    Error,
    read::history::{ReadCancellation, deadline_error},
};

/// The bytes of history that one search may decode. A request makes at most six searches.
const BUDGET_BYTES: usize = 8 << 20;
/// The cost of a seek, in decoded bytes.
const SEEK_BYTES: usize = 2_048;

/// One search in the history. Its loops end once it [is spent](Self::is_spent).
pub(in crate::services) struct Reader<'a> {
    pub(super) view: &'a View,
    cancellation: &'a ReadCancellation,
    spent_bytes: usize,
    /// Neighbouring records often changed in one large unit.
    last: Option<Arc<RecordedUnit>>,
}

impl<'a> Reader<'a> {
    pub(in crate::services) fn new(view: &'a View, cancellation: &'a ReadCancellation) -> Self {
        Self {
            view,
            cancellation,
            spent_bytes: 0,
            last: None,
        }
    }

    /// Starts the next search, with a full budget.
    pub(super) fn renew(&mut self) -> &mut Self {
        self.spent_bytes = 0;
        self
    }

    pub(super) fn is_spent(&self) -> bool {
        self.spent_bytes >= BUDGET_BYTES
    }

    fn spend(&mut self, bytes: usize) -> Result<(), Error> {
        self.spent_bytes += bytes;
        match self.cancellation.is_cancelled() {
            true => Err(deadline_error()),
            false => Ok(()),
        }
    }

    /// Returns the unit of a retained revision.
    pub(super) fn unit(&mut self, revision: Revision) -> Result<Arc<RecordedUnit>, Error> {
        if let Some(last) = self
            .last
            .as_ref()
            .filter(|last| last.unit.position.revision == revision)
        {
            return Ok(Arc::clone(last));
        }
        let compacted = || raft::Error::Compacted {
            oldest: self.view.oldest(),
        };
        let recorded = self.view.unit(revision)?.ok_or_else(compacted)?;
        self.spend(SEEK_BYTES + recorded.bytes.len())?;
        self.last = Some(Arc::clone(&recorded));
        Ok(recorded)
    }

    pub(super) fn wall_ms(&mut self, revision: Revision) -> Result<u64, Error> {
        Ok(self.unit(revision)?.unit.stamp.wall_ms)
    }

    /// Returns the last revision up to a wall time, and at least `floor`. Mesh time would lag after each outage.
    pub(super) fn revision_at(&mut self, wall_ms: u64, floor: Revision) -> Result<Revision, Error> {
        let (mut low, mut high) = (floor.0, self.view.position().revision.0);
        if self.view.state().mesh.stamp().wall_ms <= wall_ms {
            return Ok(Revision(high));
        }
        while low < high {
            let middle = high - (high - low) / 2;
            match self.wall_ms(Revision(middle))? <= wall_ms {
                true => low = middle,
                false => high = middle - 1,
            }
        }
        Ok(Revision(low))
    }

    /// Returns a record's last retained change up to a revision.
    pub(super) fn last_change(&mut self, kind: Kind, id: &str, at: Revision) -> Result<Option<Revision>, Error> {
        self.spend(SEEK_BYTES)?;
        Ok(self.view.changes_before(kind, id, at.next(), 1)?.pop())
    }

    /// Returns a record's first change after `after`, up to `last`.
    pub(super) fn next_change(
        &mut self,
        kind: Kind,
        id: &str,
        after: Revision,
        last: Revision,
    ) -> Result<Option<Arc<RecordedUnit>>, Error> {
        let next = self.view.changes_of(kind, id, after.next()..=last, 1)?.pop();
        self.spend(SEEK_BYTES + next.as_ref().map_or(0, |next| next.bytes.len()))?;
        Ok(next)
    }

    /// Works like [`View::record_at`], and counts the units that it decodes.
    pub(super) fn record_at(&mut self, kind: Kind, id: &str, at: Revision) -> Result<Option<Record>, Error> {
        let current = self.view.state().mesh.record(kind, id);
        if current
            .as_ref()
            .is_some_and(|record| record.meta().changed.revision <= at)
        {
            return Ok(current);
        }
        if let Some(changed) = self.last_change(kind, id, at)? {
            let recorded = self.unit(changed)?;
            return Ok(change_of(&recorded, kind, id).and_then(|change| change.after.clone()));
        }
        let next = self.next_change(kind, id, at, self.view.position().revision)?;
        Ok(next.and_then(|next| change_of(&next, kind, id)?.before.clone()))
    }
}

/// Returns a unit's change to a record.
pub(super) fn change_of<'a>(recorded: &'a RecordedUnit, kind: Kind, id: &str) -> Option<&'a Change> {
    recorded.unit.changes().iter().find(|change| {
        let record = change.after.as_ref().or(change.before.as_ref());
        record.is_some_and(|record| record.kind() == kind && record.id() == id)
    })
}

pub(super) fn previous(revision: Revision) -> Revision {
    Revision(revision.0.saturating_sub(1))
}
