//! Reads for a mesh of several clusters: history as bytes, tails, and the cluster's own trail.

use std::sync::Arc;

use statemachine::rows::index_revision;
use statemachine::seed::Tail;
use statemachine::{Hash, RecordedUnit, Revision, RevisionHashes, cluster};

use super::{View, history_error};
use crate::engine::{EngineError, KeyRange, Table};
use crate::error::Error;
use crate::state::history::{RawUnit, decode};
use crate::state::seed_metadata::tail_range;

/// Maximum bytes that one read of a tail or of the cluster's trail returns.
const PAGE_BYTES: usize = 4 << 20;

/// An entry of the cluster's own audit trail.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct TrailEntry {
    /// The entry's number, from 1.
    pub sequence: u64,
    /// The change.
    pub command: cluster::Command,
    /// The trail's hash after the entry.
    pub chain: Hash,
}

impl View {
    /// Returns undecoded units from `first` on, within both limits. A first unit above `bytes_max` is returned alone.
    ///
    /// # Errors
    /// [`Error::Compacted`] if `first` is below the floor; [`Error::History`] if a row cannot be read.
    pub fn raw_units(&self, first: Revision, units_max: usize, bytes_max: usize) -> Result<Vec<RawUnit>, Error> {
        let last = self.position().revision;
        if first > last {
            return Ok(Vec::new());
        }
        let units = self.inner.history.raw_units(first..=last, units_max, bytes_max);
        self.check_not_compacted(first)?;
        units.map_err(history_error)
    }

    /// Returns chain and digest after a revision, or `None` if the revision is compacted or in the future.
    ///
    /// # Errors
    /// [`Error::History`] if the row cannot be read.
    pub fn hashes_at(&self, revision: Revision) -> Result<Option<RevisionHashes>, Error> {
        if !(self.oldest()..=self.position().revision).contains(&revision) {
            return Ok(None);
        }
        match self.state().mesh.recent_at(revision) {
            Some(recent) => Ok(Some(recent)),
            None => self.inner.history.hashes(revision).map_err(history_error),
        }
    }

    /// Returns true while a seed is staged.
    pub fn is_seeding(&self) -> bool {
        self.inner.history.seed_metadata.seeding.is_some()
    }

    /// Returns the log index at which a seed last replaced the mesh state, or 0.
    ///
    /// Two views with different values may hold different units under one revision.
    pub fn seeded_at(&self) -> u64 {
        self.inner.history.seed_metadata.seeded_at
    }

    /// Returns the tails that seedings cut off from this cluster's history, oldest first.
    pub fn tails(&self) -> &[Tail] {
        &self.inner.history.seed_metadata.tails
    }

    /// Returns the units of a tail after a revision: at most `limit`, and at most 4 MiB. An unknown tail has none.
    ///
    /// # Errors
    /// [`Error::History`] if a row cannot be read.
    pub fn tail_units(&self, id: Hash, after: Revision, limit: usize) -> Result<Vec<Arc<RecordedUnit>>, Error> {
        let history = &self.inner.history;
        let range = tail_range(history.generation.0, id, Revision(after.0.saturating_add(1)));
        let rows = history.page(range, limit, PAGE_BYTES).map_err(history_error)?;
        rows.iter()
            .map(|(key, row)| decode(index_revision(key).unwrap_or_default(), row).map_err(history_error))
            .collect()
    }

    /// Returns the entries of the cluster's own trail after a sequence number: at most `limit`, and at most 4 MiB.
    ///
    /// # Errors
    /// [`Error::History`] if a row cannot be read.
    pub fn cluster_trail(&self, after: u64, limit: usize) -> Result<Vec<TrailEntry>, Error> {
        let (history, (_, last)) = (&self.inner.history, self.state().cluster.audit_head());
        let first = after.min(last) + 1;
        let range = KeyRange {
            table: Table::Cluster,
            from: history.key(&cluster::audit_key(first)),
            to: history.key(&cluster::audit_key(last + 1)),
        };
        let mut entries = Vec::new();
        for (sequence, (_, row)) in (first..).zip(history.page(range, limit, PAGE_BYTES).map_err(history_error)?) {
            let undecodable = |error| history_error(EngineError::undecodable("table cluster", &error));
            if let Some((command, chain)) = cluster::audit_entry(&row).map_err(undecodable)? {
                entries.push(TrailEntry {
                    sequence,
                    command,
                    chain,
                });
            }
        }
        Ok(entries)
    }
}
