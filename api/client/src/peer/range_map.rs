//! A map from disjoint ranges of hashes to values, per namespace.

use std::{collections::BTreeMap, sync::Arc};

use statemachine_rules::range::HashRange;

use super::shard::Span;

/// Each range is stored under its first hash, with its last hash. An operation costs a search and the ranges that it meets.
#[derive(Debug)]
pub(super) struct RangeMap<V>(BTreeMap<Arc<str>, BTreeMap<u64, (u64, V)>>);

impl<V> Default for RangeMap<V> {
    fn default() -> Self {
        Self(BTreeMap::new())
    }
}

impl<V: Clone> RangeMap<V> {
    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns the value of a hash.
    pub(super) fn get(&self, namespace: &str, hash: u64) -> Option<&V> {
        let (_, (last, value)) = self.0.get(namespace)?.range(..=hash).next_back()?;
        (hash <= *last).then_some(value)
    }

    /// Returns the values that overlap a span, from the highest hash down.
    pub(super) fn overlapping<'a>(&'a self, (namespace, range): Span<'_>) -> impl Iterator<Item = &'a V> + use<'a, V> {
        let ranges = self.0.get(namespace).into_iter();
        ranges.flat_map(move |ranges| overlapping(ranges, range).map(|(_, (_, value))| value))
    }

    pub(super) fn overlaps(&self, span: Span<'_>) -> bool {
        self.overlapping(span).next().is_some()
    }

    /// Gives a span a value. Ranges that reach beyond the span keep their other hashes.
    pub(super) fn insert(&mut self, span @ (namespace, range): Span<'_>, value: V) {
        self.remove_if(span, |_| true);
        let ranges = self.0.entry(Arc::clone(namespace)).or_default();
        ranges.insert(range.first, (range.last, value));
    }

    /// Removes those hashes of a span whose values meet a condition.
    pub(super) fn remove_if(&mut self, (namespace, range): Span<'_>, condition: impl Fn(&V) -> bool) {
        let Some(ranges) = self.0.get_mut(namespace) else {
            return;
        };
        let matching = overlapping(ranges, range).filter(|(_, (_, value))| condition(value));
        for first in matching.map(|(first, _)| *first).collect::<Vec<_>>() {
            let Some((last, value)) = ranges.remove(&first) else {
                continue;
            };
            if first < range.first {
                ranges.insert(first, (range.first - 1, value.clone()));
            }
            if range.last < last {
                ranges.insert(range.last + 1, (last, value));
            }
        }
        if ranges.is_empty() {
            self.0.remove(namespace);
        }
    }
}

fn overlapping<V>(ranges: &BTreeMap<u64, (u64, V)>, range: HashRange) -> impl Iterator<Item = (&u64, &(u64, V))> {
    let below = ranges.range(..=range.last).rev();
    below.take_while(move |(_, (last, _))| *last >= range.first)
}
