//! Reads of history rows.

use std::ops::{Range, RangeInclusive};
use std::sync::Arc;

use bytes::Bytes;
use statemachine::cluster::{audit_hash, audit_key};
use statemachine::record::Kind;
use statemachine::rows::{history_key, index_key, index_revision};
use statemachine::{Hash, Record, RecordedUnit, Revision, RevisionHashes};

use crate::engine::{Engine, EngineError, KeyRange, Row, Table};
use crate::state::blocks;
use crate::state::generation::Generation;
use crate::state::load::each_row;
use crate::state::rows::{checked_value, full_key};
use crate::state::seed_metadata::SeedMetadata;

/// Rows read in one call to the engine by reads that are limited in bytes.
const SCAN_ROWS: usize = 32;

/// A unit of history that has not been decoded.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct RawUnit {
    /// The unit's revision.
    pub revision: Revision,
    /// The audit chain's hash after the unit.
    pub chain: Hash,
    /// The state's digest after the unit.
    pub digest: Hash,
    /// The unit's canonical bytes.
    pub bytes: Bytes,
}

impl RawUnit {
    /// Splits a row that [`RecordedUnit::encode`] wrote.
    fn from_row((key, row): &Row) -> Option<Self> {
        let (chain, rest) = row.split_first_chunk()?;
        let (digest, unit) = rest.split_first_chunk()?;
        Some(Self {
            revision: index_revision(key)?,
            chain: Hash(*chain),
            digest: Hash(*digest),
            bytes: row.slice_ref(unit),
        })
    }
}

/// The history of one generation.
#[derive(Clone)]
pub(crate) struct History {
    pub engine: Arc<dyn Engine>,
    pub generation: Arc<Generation>,
    pub seed_metadata: Arc<SeedMetadata>,
}

impl History {
    pub(super) fn key(&self, key: &[u8]) -> Vec<u8> {
        full_key(self.generation.0, key)
    }

    /// Returns the first rows of a range with checked values, within both limits. The first row may exceed `bytes_max`.
    pub(super) fn page(&self, range: KeyRange, rows_max: usize, bytes_max: usize) -> Result<Vec<Row>, EngineError> {
        let KeyRange { table, mut from, to } = range;
        let (mut page, mut bytes) = (Vec::<Row>::new(), 0);
        while page.len() < rows_max && from < to {
            let rows = blocks::scan(&*self.engine, table, &from, &to, SCAN_ROWS.min(rows_max - page.len()))?;
            let is_last = rows.len() < SCAN_ROWS;
            for (key, sealed) in rows {
                bytes += sealed.len();
                if bytes > bytes_max && !page.is_empty() {
                    return Ok(page);
                }
                let row = checked_value(table, &key, &sealed)?;
                page.push((key, row));
            }
            match page.last() {
                Some((key, _)) if !is_last => from = [&key[..], &[0]].concat(),
                Some(_) | None => break,
            }
        }
        Ok(page)
    }

    /// Returns the first units of a range without decoding them. The limits are those of [`History::page`].
    pub(super) fn raw_units(
        &self,
        revisions: RangeInclusive<Revision>,
        units_max: usize,
        bytes_max: usize,
    ) -> Result<Vec<RawUnit>, EngineError> {
        let range = KeyRange {
            table: Table::History,
            from: self.key(&history_key(*revisions.start())),
            to: self.key(&history_key(revisions.end().next())),
        };
        let short = || EngineError::corrupt("table history", "a row is too short");
        let rows = self.page(range, units_max, bytes_max)?;
        rows.iter()
            .map(|row| RawUnit::from_row(row).ok_or_else(short))
            .collect()
    }

    /// Returns chain and digest after a revision, if its row exists.
    pub(super) fn hashes(&self, revision: Revision) -> Result<Option<RevisionHashes>, EngineError> {
        let unit = self.raw_units(revision..=revision, 1, 0)?.pop();
        Ok(unit.map(|RawUnit { chain, digest, .. }| RevisionHashes {
            revision,
            chain,
            digest,
        }))
    }

    /// Returns the unit of a revision, if its row exists.
    pub(crate) fn unit(&self, revision: Revision) -> Result<Option<Arc<RecordedUnit>>, EngineError> {
        let key = self.key(&history_key(revision));
        let Some(sealed) = blocks::get(&*self.engine, &key)? else {
            return Ok(None);
        };
        let bytes = checked_value(Table::History, &key.into(), &sealed)?;
        decode(revision, &bytes).map(Some)
    }

    /// Returns the hash of the cluster's audit chain after an entry, if its row exists.
    pub(crate) fn cluster_chain(&self, sequence: u64) -> Result<Option<Hash>, EngineError> {
        let key = self.key(&audit_key(sequence));
        let Some(sealed) = self.engine.get(Table::Cluster, &key)? else {
            return Ok(None);
        };
        let bytes = checked_value(Table::Cluster, &key.into(), &sealed)?;
        audit_hash(&bytes).map_err(|error| EngineError::undecodable("table cluster", &error))
    }

    /// The units of `first..=last`, at most `limit`.
    pub(crate) fn units(
        &self,
        first: Revision,
        last: Revision,
        limit: usize,
    ) -> Result<Vec<Arc<RecordedUnit>>, EngineError> {
        let (from, to) = (self.key(&history_key(first)), self.key(&history_key(last.next())));
        let rows = blocks::scan(&*self.engine, Table::History, &from, &to, limit)?;
        let units = rows.into_iter().map(|(key, sealed)| {
            let bytes = checked_value(Table::History, &key, &sealed)?;
            let revision = index_revision(&key).unwrap_or_default();
            decode(revision, &bytes)
        });
        units.collect()
    }

    /// Returns a record as of a revision, or `None` if it did not exist then. `first` is the oldest retained revision,
    /// and `now` holds the head revision and the current record.
    ///
    /// Uses the last change up to that revision. If that is compacted, uses the before-image of the next change.
    /// Without either, the record has not changed since.
    pub(crate) fn record_at(
        &self,
        (kind, id): (Kind, &str),
        revision: Revision,
        first: Revision,
        now: (Revision, Option<Record>),
    ) -> Result<Option<Record>, EngineError> {
        let place = |revision| self.key(&index_key(kind, id, revision));
        let row = self.engine.last(Table::Index, &place(first), &place(revision.next()))?;
        if let Some(changed) = row.and_then(|(key, _)| index_revision(&key)) {
            let unit = self.unit(changed)?;
            return Ok(unit.and_then(|unit| change_of(&unit, kind, id).and_then(|change| change.after.clone())));
        }
        let (head, record) = now;
        let later = self
            .engine
            .scan(Table::Index, &place(revision.next()), &place(head.next()), 1)?;
        match later.first().and_then(|(key, _)| index_revision(key)) {
            Some(changed) => {
                let unit = self.unit(changed)?;
                Ok(unit.and_then(|unit| change_of(&unit, kind, id).and_then(|change| change.before.clone())))
            }
            None => Ok(record),
        }
    }

    /// Returns the oldest revision whose rows are guaranteed to exist. Reads that start there or later are complete.
    pub(crate) fn oldest(&self) -> Revision {
        self.generation.1.oldest()
    }

    /// The revisions of a range that changed a record, newest first, at most `limit`.
    pub(crate) fn changes_before(
        &self,
        kind: Kind,
        id: &str,
        range: Range<Revision>,
        limit: usize,
    ) -> Result<Vec<Revision>, EngineError> {
        let from = self.key(&index_key(kind, id, range.start));
        let mut found: Vec<Revision> = Vec::new();
        while found.len() < limit {
            let below = found.last().copied().unwrap_or(range.end);
            let to = self.key(&index_key(kind, id, below));
            if to <= from {
                break;
            }
            match self.engine.last(Table::Index, &from, &to)? {
                Some((key, _)) => match index_revision(&key) {
                    Some(revision) => found.push(revision),
                    None => break,
                },
                None => break,
            }
        }
        Ok(found)
    }

    /// The revisions in `first..=last` that changed a record, oldest first, at most `limit`.
    pub(crate) fn changes_of(
        &self,
        kind: Kind,
        id: &str,
        first: Revision,
        last: Revision,
        limit: usize,
    ) -> Result<Vec<Arc<RecordedUnit>>, EngineError> {
        let (from, to) = (index_key(kind, id, first), index_key(kind, id, last.next()));
        let rows = self
            .engine
            .scan(Table::Index, &self.key(&from), &self.key(&to), limit)?;
        let revisions = rows.iter().filter_map(|(key, _)| index_revision(key));
        let units = revisions.map(|revision| self.unit(revision));
        units.filter_map(Result::transpose).collect()
    }

    /// Visits all units of `first..=last` in order.
    pub(crate) fn each_unit(
        &self,
        first: Revision,
        last: Revision,
        mut visit: impl FnMut(RecordedUnit) -> Result<(), EngineError>,
    ) -> Result<(), EngineError> {
        let range = KeyRange {
            table: Table::History,
            from: self.key(&history_key(first)),
            to: self.key(&history_key(last.next())),
        };
        each_row(&*self.engine, range, |key, bytes| {
            let revision = index_revision(key).unwrap_or_default();
            visit(Arc::unwrap_or_clone(decode(revision, bytes)?))
        })
    }
}

/// Returns a unit's change to a record. A unit changes a record at most once.
fn change_of<'a>(unit: &'a RecordedUnit, kind: Kind, id: &str) -> Option<&'a statemachine::Change> {
    let mut changes = unit.unit.changes().iter();
    changes.find(|change| change.key().is_some_and(|(k, i)| k == kind && i == id))
}

pub(super) fn decode(revision: Revision, bytes: &[u8]) -> Result<Arc<RecordedUnit>, EngineError> {
    let place = || format!("table history, revision {revision}");
    let recorded = RecordedUnit::decode(bytes).map_err(|error| EngineError::undecodable(place(), &error))?;
    if recorded.unit.position.revision != revision {
        let found = recorded.unit.position.revision;
        return Err(EngineError::corrupt(
            place(),
            format!("the row contains revision {found} instead"),
        ));
    }
    Ok(Arc::new(recorded))
}
