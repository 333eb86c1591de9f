//! The records that decide about one key, and their steps through the history.

use std::sync::Arc;

use serving::Facts;
use statemachine::{
    Change, MeshState, NamespaceId, Record, RecordedUnit, Revision,
    record::{Config, HashRange, Kind, Namespace, NamespacePhase, Observations, Peer, Settings, Shard},
    strategy::{SHARDS_MAX, shard_of_hash},
};

use super::reader::{Reader, change_of, previous};
use crate::Error;

/// A key, as the mesh knows it.
pub(super) struct Key {
    pub(super) namespace: NamespaceId,
    pub(super) hash: u64,
}

impl Key {
    /// Returns the record if it is the key's shard.
    fn match_shard(&self, namespace: &Namespace, record: Option<&Record>) -> Option<Arc<Shard>> {
        let Record::Shard(shard) = record? else { return None };
        let is_match = shard.id.namespace == self.namespace && range_of(shard, namespace)?.contains(self.hash);
        is_match.then(|| Arc::clone(shard))
    }

    /// Returns the shard of a number at a revision, if it had the key.
    fn probe(
        &self,
        reader: &mut Reader<'_>,
        namespace: &Namespace,
        number: u32,
        at: Revision,
    ) -> Result<Option<Arc<Shard>>, Error> {
        let record = reader.record_at(Kind::Shard, &format!("{}/{number}", self.namespace), at)?;
        Ok(self.match_shard(namespace, record.as_ref()))
    }

    /// Returns the number of the key's shard at a revision, by undoing its splits and merges since.
    fn trace_ancestor(
        &self,
        reader: &mut Reader<'_>,
        namespace: &Namespace,
        at: Revision,
    ) -> Result<Option<u32>, Error> {
        let mesh = &reader.view.state().mesh;
        let current = mesh
            .namespace(&self.namespace)
            .filter(|current| current.meta.created.revision <= at);
        let origin = |shard: &Shard| (shard.id.index, shard.meta.created.revision);
        let mut next = current
            .and_then(|current| mesh.shard_at(current, self.hash))
            .map(origin);
        while let Some((number, created)) = next.filter(|_| !reader.is_spent()) {
            if created <= at {
                return Ok(Some(number));
            }
            let recorded = reader.unit(created)?;
            let mut changes = recorded.unit.changes().iter();
            let parent = changes.find_map(|change| self.match_shard(namespace, change.before.as_ref()));
            next = parent.as_deref().map(origin);
        }
        Ok(None)
    }

    /// Finds the key's shard at a revision by trying the numbers, which an elastic namespace keeps low.
    fn search(
        &self,
        reader: &mut Reader<'_>,
        namespace: &Namespace,
        at: Revision,
    ) -> Result<Option<Arc<Shard>>, Error> {
        let first = shard_of_hash(self.hash, namespace.first_shard_count());
        let may_be_resized = namespace.elastic.is_some() && namespace.phase != NamespacePhase::Creating;
        for number in std::iter::once(first).chain((0..SHARDS_MAX).take_while(|_| may_be_resized)) {
            let shard = self.probe(reader, namespace, number, at)?;
            if shard.is_some() || reader.is_spent() {
                return Ok(shard);
            }
        }
        Ok(None)
    }
}

pub(super) fn range_of(shard: &Shard, namespace: &Namespace) -> Option<HashRange> {
    shard
        .range
        .or_else(|| HashRange::of_fixed(shard.id.index, namespace.spec.shards))
}

/// A key's records at one revision.
#[derive(Clone, Default)]
pub(super) struct Records {
    /// None from the start of its deletion.
    pub(super) namespace: Option<Arc<Namespace>>,
    pub(super) shard: Option<Arc<Shard>>,
    pub(super) owner: Option<Arc<Peer>>,
    settings: Option<Arc<Settings>>,
}

impl Records {
    /// Reads a key's records. The shard is also absent if its search has spent the reader.
    pub(super) fn of_key(reader: &mut Reader<'_>, key: &Key, at: Revision) -> Result<Self, Error> {
        let mut records = Self::of_namespace(reader, &key.namespace, at)?;
        if let Some(namespace) = &records.namespace {
            let shard = match key.trace_ancestor(reader.renew(), namespace, at)? {
                Some(number) => key.probe(reader, namespace, number, at)?,
                None => key.search(reader.renew(), namespace, at)?,
            };
            records.set_shard(reader, shard, at)?;
        }
        Ok(records)
    }

    pub(super) fn of_namespace(reader: &mut Reader<'_>, id: &NamespaceId, at: Revision) -> Result<Self, Error> {
        let mut records = Self::default();
        records.put(Kind::Namespace, reader.record_at(Kind::Namespace, id.as_str(), at)?);
        records.put(Kind::Config, reader.record_at(Kind::Config, Config::ID, at)?);
        Ok(records)
    }

    /// Replaces the shard, and reads its owner if that is another peer.
    pub(super) fn set_shard(
        &mut self,
        reader: &mut Reader<'_>,
        shard: Option<Arc<Shard>>,
        at: Revision,
    ) -> Result<(), Error> {
        match shard.as_ref().and_then(|shard| shard.owner.as_ref()) {
            Some(id) if self.owner.as_ref().is_some_and(|owner| owner.id == *id) => {}
            Some(id) => self.put(Kind::Peer, reader.record_at(Kind::Peer, id.as_str(), at)?),
            None => self.owner = None,
        }
        self.shard = shard;
        Ok(())
    }

    fn put(&mut self, kind: Kind, record: Option<Record>) {
        match (kind, record) {
            (_, Some(Record::Namespace(one))) if one.phase != NamespacePhase::Deleting => self.namespace = Some(one),
            (_, Some(Record::Shard(shard))) => self.shard = Some(shard),
            (_, Some(Record::Peer(peer))) => self.owner = Some(peer),
            (_, Some(Record::Config(config))) => self.settings = Some(config.settings()),
            (Kind::Namespace, _) => self.namespace = None,
            (Kind::Shard, _) => self.shard = None,
            (Kind::Peer, _) => self.owner = None,
            _ => {}
        }
    }

    /// Returns the kind and id of each record, starting with those that change most often.
    fn ids(&self, key: &Key) -> Vec<(Kind, String)> {
        let mut ids = Vec::new();
        if let Some(shard) = &self.shard {
            ids.extend(shard.owner.as_ref().map(|owner| (Kind::Peer, owner.to_string())));
            ids.push((Kind::Shard, shard.id.to_string()));
        }
        ids.extend([
            (Kind::Namespace, key.namespace.to_string()),
            (Kind::Config, Config::ID.to_owned()),
        ]);
        ids
    }

    /// Returns the last revision up to `at` that changed one of the records, or the mesh's epoch.
    pub(super) fn last_change(
        &self,
        reader: &mut Reader<'_>,
        key: &Key,
        at: Revision,
    ) -> Result<Option<Revision>, Error> {
        let mut last = timeline_starts(&reader.view.state().mesh).rfind(|start| *start <= at);
        for (kind, id) in self.ids(key) {
            last = last.max(reader.last_change(kind, &id, at)?);
        }
        Ok(last)
    }

    /// Returns the first unit after `at` that changed one of the records.
    pub(super) fn next_change(
        &self,
        reader: &mut Reader<'_>,
        key: &Key,
        at: Revision,
    ) -> Result<Option<Arc<RecordedUnit>>, Error> {
        let (mut next, mut last) = (None, reader.view.position().revision);
        for (kind, id) in self.ids(key) {
            if let Some(recorded) = reader.next_change(kind, &id, at, last)? {
                (last, next) = (previous(recorded.unit.position.revision), Some(recorded));
            }
        }
        Ok(next)
    }

    /// Returns the records on the other side of a unit. `to` is the unit's revision, or the one before.
    pub(super) fn cross(
        &self,
        reader: &mut Reader<'_>,
        key: &Key,
        recorded: &RecordedUnit,
        to: Revision,
    ) -> Result<Self, Error> {
        let image = |change: &Change| match to < recorded.unit.position.revision {
            true => change.before.clone(),
            false => change.after.clone(),
        };
        let mut next = self.clone();
        for (kind, id) in self.ids(key) {
            if let Some(change) = change_of(recorded, kind, &id) {
                next.put(kind, image(change));
            }
        }
        let shard = match &next.namespace {
            None => None,
            Some(namespace) if self.namespace.is_none() => key.search(reader, namespace, to)?,
            Some(namespace) => next.shard.clone().or_else(|| {
                let mut changes = recorded.unit.changes().iter();
                changes.find_map(|change| key.match_shard(namespace, image(change).as_ref()))
            }),
        };
        next.set_shard(reader, shard, to)?;
        Ok(next)
    }

    /// Returns `None` if the key has no shard.
    pub(super) fn facts<'a>(&'a self, observed: &'a Observations) -> Option<Facts<'a>> {
        let (shard, namespace) = (self.shard.as_deref()?, self.namespace.as_deref()?);
        Some(Facts::new(
            shard,
            namespace,
            self.owner.as_deref(),
            self.settings.as_deref()?,
            Some(observed),
        ))
    }
}

/// Returns the first revision of each timeline, in order.
pub(super) fn timeline_starts(mesh: &MeshState) -> impl DoubleEndedIterator<Item = Revision> {
    let timelines = mesh.mesh().into_iter().flat_map(|mesh| &mesh.timelines);
    timelines.map(|timeline| timeline.fork.next())
}
