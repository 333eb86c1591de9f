//! Queries about the ranges and numbers of shards. A fixed namespace computes them, and an elastic one has an index.

use imbl::{OrdMap, OrdSet};
use statemachine_rules::hash::shard_of_hash;

use super::MeshState;
use crate::{
    NamespaceId,
    record::{HashRange, Namespace, NamespacePhase, Shard, ShardId},
    strategy::SHARDS_MAX,
};

/// The index of each elastic namespace that has shards.
#[derive(Debug, Default, Clone, PartialEq, Eq)]
pub(super) struct Ranges(OrdMap<NamespaceId, RangeIndex>);

#[derive(Debug, Default, Clone, PartialEq, Eq)]
struct RangeIndex {
    /// Each shard's first hash and number. While a unit is committed, a parent and its child share a first hash.
    by_first: OrdSet<(u64, u32)>,
    numbers: OrdSet<u32>,
    /// The free numbers that follow a used one. Each begins a run of free numbers.
    gaps: OrdSet<u32>,
}

impl Ranges {
    pub(super) fn insert(&mut self, shard: &Shard) {
        let Some(range) = shard.range else { return };
        let (index, number) = (self.0.entry(shard.id.namespace.clone()).or_default(), shard.id.index);
        index.by_first.insert((range.first, number));
        let before = index.numbers.insert(number);
        debug_assert!(before.is_none(), "{} is indexed twice", shard.id);
        index.gaps.remove(&number);
        if let Some(next) = number.checked_add(1).filter(|next| !index.numbers.contains(next)) {
            index.gaps.insert(next);
        }
    }

    pub(super) fn remove(&mut self, shard: &Shard) {
        let Some(range) = shard.range else { return };
        let Some(index) = self.0.get_mut(&shard.id.namespace) else {
            return;
        };
        let number = shard.id.index;
        let removed = index.by_first.remove(&(range.first, number));
        debug_assert!(removed.is_some(), "the range of {} was not indexed", shard.id);
        index.numbers.remove(&number);
        index.gaps.remove(&number.saturating_add(1));
        if number > 0 && index.numbers.contains(&(number - 1)) {
            index.gaps.insert(number);
        }
        if index.numbers.is_empty() {
            self.0.remove(&shard.id.namespace);
        }
    }
}

impl MeshState {
    /// Returns the number of a namespace's shards. One that is being created counts those that it will have.
    #[must_use]
    pub fn shard_count_of(&self, namespace: &Namespace) -> u32 {
        self.range_index(namespace).map_or_else(
            || namespace.first_shard_count(),
            |index| u32::try_from(index.numbers.len()).unwrap_or(u32::MAX),
        )
    }

    /// Returns a namespace's highest shard number plus one: the length of a vector that is indexed by number.
    #[must_use]
    pub fn shard_number_end(&self, namespace: &Namespace) -> u32 {
        let end = self.range_index(namespace).and_then(|index| index.gaps.get_max());
        end.copied().unwrap_or_else(|| namespace.first_shard_count())
    }

    /// Returns the numbers of a namespace's shards, in order. One that is being created has those that it will have.
    pub(crate) fn shard_numbers(&self, namespace: &Namespace) -> Vec<u32> {
        match self.range_index(namespace) {
            Some(index) => index.numbers.iter().copied().collect(),
            None => (0..namespace.first_shard_count()).collect(),
        }
    }

    /// Returns the index of an elastic namespace, unless its shards are still being created.
    fn range_index(&self, namespace: &Namespace) -> Option<&RangeIndex> {
        let index = self.shards.ranges.0.get(&namespace.id);
        index.filter(|_| namespace.phase != NamespacePhase::Creating)
    }

    /// Returns the number of shards that `limits.shards` applies to. It iterates over all namespaces.
    #[must_use]
    pub fn reserved_shard_count(&self) -> u64 {
        let namespaces = self.namespaces_after(None);
        namespaces.map(|one| u64::from(self.shard_count_of(one))).sum()
    }

    /// Returns the numbers that no shard of an elastic namespace has, lowest first.
    pub(crate) fn free_numbers(&self, namespace: &NamespaceId) -> impl Iterator<Item = u32> {
        self.shards.ranges.0.get(namespace).into_iter().flat_map(|index| {
            let starts = std::iter::once(0).chain(index.gaps.iter().copied());
            starts.flat_map(move |start| (start..SHARDS_MAX).take_while(move |number| !index.numbers.contains(number)))
        })
    }

    /// Returns the shard that holds a key hash.
    #[must_use]
    pub fn shard_at(&self, namespace: &Namespace, hash: u64) -> Option<&Shard> {
        match namespace.elastic {
            Some(_) => self.elastic_shard_at(&namespace.id, hash),
            None => self.numbered(&namespace.id, shard_of_hash(hash, namespace.spec.shards)),
        }
    }

    fn elastic_shard_at(&self, namespace: &NamespaceId, hash: u64) -> Option<&Shard> {
        let index = self.shards.ranges.0.get(namespace)?;
        let (_, number) = index.by_first.range(..=(hash, u32::MAX)).next_back()?;
        let shard = self.numbered(namespace, *number)?;
        shard.range?.contains(hash).then_some(shard)
    }

    /// Returns the key hashes of a shard.
    #[must_use]
    pub fn range_of(&self, shard: &Shard) -> Option<HashRange> {
        let fixed = || HashRange::of_fixed(shard.id.index, self.namespace(&shard.id.namespace)?.spec.shards);
        shard.range.or_else(fixed)
    }

    /// Returns the shard of an elastic namespace whose range begins right after this shard's.
    #[must_use]
    pub fn next_shard(&self, shard: &Shard) -> Option<&Shard> {
        self.elastic_shard_at(&shard.id.namespace, shard.range?.last.checked_add(1)?)
    }

    /// Returns the shards of an elastic namespace, in order of their ranges.
    pub fn shards_by_range<'a>(&'a self, namespace: &NamespaceId) -> impl Iterator<Item = &'a Shard> + use<'a> {
        let found = self.shards.ranges.0.get_key_value(namespace);
        found.into_iter().flat_map(move |(namespace, index)| {
            let numbers = index.by_first.iter();
            numbers.filter_map(move |(_, number)| self.numbered(namespace, *number))
        })
    }

    /// Returns the shard that has a number now. In an elastic namespace, other keys may have had that number before.
    #[must_use]
    pub fn numbered(&self, namespace: &NamespaceId, index: u32) -> Option<&Shard> {
        let namespace = namespace.clone();
        self.shard(&ShardId { namespace, index })
    }

    /// Returns true if the ranges of every elastic namespace that has all its shards cover each hash exactly once.
    pub(super) fn ranges_cover_all_hashes(&self) -> bool {
        let is_complete = |namespace: &Namespace| match namespace.phase {
            NamespacePhase::Active | NamespacePhase::Reshaping => namespace.elastic.is_some(),
            NamespacePhase::Creating | NamespacePhase::Deleting => false,
        };
        self.namespaces_after(None).filter(|one| is_complete(one)).all(|one| {
            let mut ranges = self.shards_by_range(&one.id).filter_map(|shard| shard.range);
            let end = ranges.try_fold(0, |next: u128, range| {
                (u128::from(range.first) == next).then(|| next + range.width())
            });
            end == Some(HashRange::ALL.width())
        })
    }
}
