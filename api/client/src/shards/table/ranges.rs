//! The ranges of elastic namespaces: their lookup, and the rule that a key's token never falls.
//!
//! Numbers are reused, so a record is compared with the shards that had its keys. A namespace takes an update whole or
//! not at all, because a part of it would leave keys without a shard.

use std::{collections::BTreeSet, sync::Arc};

use imbl::OrdMap;
use proto::v1;
use statemachine_rules::{is_planted, range::HashRange};

use super::{Change, Located, Table, Token, View};

/// Returns a record's range; `None` if it has none or an invalid one.
pub(super) fn range_of(shard: &v1::Shard) -> Option<HashRange> {
    let range = shard.range.as_ref()?;
    HashRange::parse(&range.first, &range.last)
}

impl Table {
    pub(super) fn is_elastic(&self) -> bool {
        !self.by_first.is_empty()
    }

    pub(super) fn entry_at(&self, hash: u64) -> Option<&Located> {
        let entry = self.by_first.down_from(hash).next()?;
        entry.range?.contains(hash).then_some(entry)
    }

    pub(super) fn covers_all_hashes(&self) -> bool {
        let mut ranges = self.by_first.values().filter_map(Located::range);
        let first = ranges.next().filter(|range| range.first == 0);
        let last = first.and_then(|first| ranges.try_fold(first, |last, next| last.precedes(next).then_some(next)));
        last.is_some_and(|range| range.last == u64::MAX)
    }

    /// Returns true if a shard with some of a record's keys is newer than the record, given the mesh's `epoch`.
    fn has_newer_than(&self, shard: &v1::Shard, epoch: u64) -> bool {
        let Some(range) = range_of(shard).filter(|_| self.is_elastic()) else {
            return false;
        };
        let below = self.by_first.down_from(range.last);
        let mut overlapping = below.take_while(|entry| entry.range.is_some_and(|other| other.overlaps(range)));
        overlapping.any(|entry| {
            let token = Token {
                mesh_epoch: entry.cell.token.mesh_epoch.max(epoch),
                ..entry.cell.token
            };
            (token, entry.cell.changed_revision) > (Token::from(shard.token), shard.changed_revision)
        })
    }
}

impl View {
    /// Returns the shards of an elastic namespace in order of hash.
    pub(in crate::shards) fn ranges(&self, namespace: &str) -> Vec<Located> {
        let entries = self
            .tables
            .get(namespace)
            .into_iter()
            .flat_map(|table| table.by_first.values());
        entries.map(|entry| self.with_current_token(entry)).collect()
    }

    /// Returns the number of the elastic shard that has a hash.
    #[cfg(test)]
    pub(in crate::shards) fn shard_at(&self, namespace: &str, hash: u64) -> Option<u32> {
        self.tables.get(namespace)?.entry_at(hash).map(Located::shard)
    }

    /// Removes from a unit the changes of each namespace in which it would lower a key's token.
    pub(super) fn refuse_older_ranges(&mut self, changes: &mut Vec<Change>, revision: u64) {
        let records = changes.iter().filter_map(|change| match change {
            Change::Is(shard) => Some(shard),
            Change::Gone { .. } | Change::Endpoints { .. } => None,
        });
        let refused = namespaces_with_older(records, &self.tables, self.epoch);
        self.refused_older += refused.len() as u64;
        changes.retain(|change| match change {
            Change::Is(shard) => !refused.contains(&shard.namespace),
            Change::Gone { namespace, shard } => {
                let entry = self
                    .tables
                    .get(namespace.as_str())
                    .and_then(|table| table.entry(*shard));
                let is_reused =
                    entry.is_some_and(|entry| entry.range.is_some() && entry.cell.created_revision > revision);
                !is_reused && !refused.contains(namespace)
            }
            Change::Endpoints { .. } => true,
        });
        if is_planted("half-a-unit") && self.tables.values().any(Table::is_elastic) {
            changes.truncate(changes.len().div_ceil(2));
        }
    }

    /// Takes over from `before` each namespace in which a snapshot would lower a key's token. Returns their names.
    pub(super) fn keep_newer_ranges(
        &mut self,
        before: &OrdMap<Arc<str>, Table>,
        snapshot: &[v1::Shard],
    ) -> BTreeSet<String> {
        let refused = namespaces_with_older(snapshot.iter(), before, self.epoch);
        self.refused_older += refused.len() as u64;
        let kept = refused.iter().filter_map(|name| before.get_key_value(name.as_str()));
        self.tables
            .extend(kept.map(|(name, table)| (Arc::clone(name), table.clone())));
        refused
    }
}

fn namespaces_with_older<'a>(
    records: impl Iterator<Item = &'a v1::Shard>,
    tables: &OrdMap<Arc<str>, Table>,
    epoch: u64,
) -> BTreeSet<String> {
    let older = records.filter(|shard| shard.range.is_some()).filter(|shard| {
        let table = tables.get(shard.namespace.as_str());
        table.is_some_and(|table| table.has_newer_than(shard, epoch))
    });
    older.map(|shard| shard.namespace.clone()).collect()
}
