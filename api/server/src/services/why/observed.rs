//! Collects the observations of a key. They are written after the times that they describe.

use std::{
    collections::{BTreeSet, VecDeque},
    sync::Arc,
};

use statemachine::{
    PeerId, Record, RecordedUnit, Revision,
    record::{Cause, Kind, Observations},
};

use super::{
    reader::{Reader, change_of, previous},
    records::Key,
};
use crate::Error;

/// Maximum number of entries that are collected in each direction. The replay's cost grows with its square.
const ENTRIES_MAX: usize = 1_000;
/// The number of versions that are read before the period, for the first causes of a running outage.
const EARLIER_VERSIONS: usize = 16;

/// Consecutive versions of a namespace's observations around one revision.
pub(super) struct Versions<'a> {
    key: &'a Key,
    at: Revision,
    /// Oldest first.
    list: VecDeque<Arc<Observations>>,
    entries: BTreeSet<(Option<PeerId>, Cause, u64)>,
}

impl<'a> Versions<'a> {
    /// Starts with the version that was in force at a revision.
    pub(super) fn at(reader: &mut Reader<'_>, key: &'a Key, at: Revision) -> Result<Self, Error> {
        let mut versions = Self {
            key,
            at,
            list: VecDeque::new(),
            entries: BTreeSet::new(),
        };
        if let Some(Record::Observations(version)) = reader.record_at(Kind::Observations, key.namespace.as_str(), at)? {
            versions.list.push_back(version);
        }
        Ok(versions)
    }

    /// Adds the versions back to `from_ms`. If they are too many, returns the time from which they are complete.
    pub(super) fn read_earlier(
        &mut self,
        reader: &mut Reader<'_>,
        floor: Revision,
        from_ms: u64,
    ) -> Result<Option<u64>, Error> {
        let (id, mut at, mut earlier) = (self.key.namespace.as_str(), self.at, 0);
        self.entries.clear();
        while let Some(changed) = reader
            .last_change(Kind::Observations, id, at)?
            .filter(|changed| *changed > floor)
        {
            let recorded = reader.unit(changed)?;
            let at_ms = recorded.unit.stamp.wall_ms;
            earlier += usize::from(at_ms <= from_ms);
            if earlier > EARLIER_VERSIONS || self.entries.len() >= ENTRIES_MAX || reader.is_spent() {
                return Ok((at_ms > from_ms).then_some(at_ms));
            }
            let Some(change) = change_of(&recorded, Kind::Observations, id) else {
                break;
            };
            if change.after.is_none() {
                self.list.push_front(self.deleted_by(&recorded));
            }
            if let Some(Record::Observations(version)) = &change.before {
                self.count_entries(version);
                self.list.push_front(Arc::clone(version));
            }
            at = previous(changed);
        }
        Ok(None)
    }

    /// Adds at most `count` later versions. If more exist, returns the time of the first one that is left out.
    pub(super) fn read_later(&mut self, reader: &mut Reader<'_>, count: usize) -> Result<Option<u64>, Error> {
        let (id, mut at, head) = (self.key.namespace.as_str(), self.at, reader.view.position().revision);
        let length_max = self.list.len() + count;
        self.entries.clear();
        while let Some(recorded) = reader.next_change(Kind::Observations, id, at, head)? {
            if self.list.len() >= length_max || self.entries.len() >= ENTRIES_MAX || reader.is_spent() {
                return Ok(Some(recorded.unit.stamp.wall_ms));
            }
            let version = match change_of(&recorded, Kind::Observations, id).and_then(|change| change.after.as_ref()) {
                Some(Record::Observations(version)) => Arc::clone(version),
                _ => self.deleted_by(&recorded),
            };
            self.count_entries(&version);
            self.list.push_back(version);
            at = recorded.unit.position.revision;
        }
        Ok(None)
    }

    pub(super) fn join(&self) -> Observations {
        let versions = self
            .list
            .iter()
            .filter(|_| !statemachine::is_planted("forgotten-observations"));
        serving::observations_of_key(&self.key.namespace, self.key.hash, versions.map(|version| &**version))
    }

    /// Returns true if a version that was in force during a period lacked room for some reports.
    pub(super) fn has_omissions(&self, from_ms: u64, to_ms: u64) -> bool {
        let ends = self.list.iter().skip(1).map(|next| next.meta.changed_wall_ms);
        let mut versions = self.list.iter().zip(ends.chain([u64::MAX]));
        versions.any(|(one, until_ms)| one.omitted > 0 && one.meta.changed_wall_ms <= to_ms && until_ms > from_ms)
    }

    /// Returns an empty version, which ends the entries of a deleted namespace.
    fn deleted_by(&self, recorded: &RecordedUnit) -> Arc<Observations> {
        let mut empty = Observations::new(self.key.namespace.clone());
        empty.meta.changed_wall_ms = recorded.unit.stamp.wall_ms;
        Arc::new(empty)
    }

    fn count_entries(&mut self, version: &Observations) {
        let hash = self.key.hash;
        let own = version.entries.iter().filter(|entry| entry.touches(hash, hash));
        self.entries
            .extend(own.map(|entry| (entry.owner.clone(), entry.cause, entry.since_ms)));
    }
}
