//! Tracks the keys that a service may have in its memory, for `--cache restart`.
//!
//! It goes by ranges of key hashes, because a split or a merge gives the same keys another shard number.

use std::{collections::BTreeMap, sync::Arc};

use api_client::{
    peer::Shard,
    shards::{HashRange, Token},
};

/// The current process's knowledge of some keys.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Mark {
    /// They are owned, and have had no request.
    Unused,
    Used,
    /// This peer is their reader.
    Read,
    /// They are remembered, but no longer served. Only their return under this token proves that no other peer has changed them.
    Lost(Option<Token>),
}

/// Disjoint ranges, by namespace and first hash. Each has its last hash.
#[derive(Default)]
pub(super) struct Memory(BTreeMap<(Arc<str>, u64), (u64, Mark)>);

impl Memory {
    fn overlapping(&self, namespace: &Arc<str>, range: HashRange) -> impl Iterator<Item = (HashRange, Mark)> {
        let at = |hash| (Arc::clone(namespace), hash);
        let before_end = self.0.range(at(0)..=at(range.last)).rev();
        before_end
            .map(|(&(_, first), &(last, mark))| (HashRange { first, last }, mark))
            .take_while(move |(found, _)| found.last >= range.first)
    }

    fn marks(&self, shard: &Shard) -> impl Iterator<Item = Mark> {
        self.overlapping(&shard.key.namespace, shard.range)
            .map(|(_, mark)| mark)
    }

    fn set(&mut self, namespace: &Arc<str>, range: HashRange, mark: Option<Mark>) {
        let at = |hash| (Arc::clone(namespace), hash);
        for (old, mark) in Vec::from_iter(self.overlapping(namespace, range)) {
            self.0.remove(&at(old.first));
            if old.first < range.first {
                self.0.insert(at(old.first), (range.first - 1, mark));
            }
            if old.last > range.last {
                self.0.insert(at(range.last + 1), (old.last, mark));
            }
        }
        self.0.extend(mark.map(|mark| (at(range.first), (range.last, mark))));
    }

    pub fn remembers(&self, shard: &Shard) -> bool {
        self.marks(shard).any(|mark| mark != Mark::Unused)
    }

    /// Returns true if another owner may have changed a key of the shard that the service remembers.
    pub fn is_stale(&self, shard: &Shard, token: Token) -> bool {
        self.marks(shard)
            .any(|mark| mark != Mark::Unused && mark != Mark::Lost(Some(token)))
    }

    /// Returns true if a save could overwrite another owner's data.
    pub fn has_foreign_keys(&self) -> bool {
        self.0
            .values()
            .any(|(_, mark)| matches!(mark, Mark::Read | Mark::Lost(_)))
    }

    /// Returns the namespace and the first hash of each range that is remembered but no longer served.
    pub fn lost(&self) -> impl Iterator<Item = (&str, u64)> {
        let lost = self.0.iter().filter(|(_, (_, mark))| matches!(mark, Mark::Lost(_)));
        lost.map(|((namespace, first), _)| (&**namespace, *first))
    }

    /// Returns the ranges that may have changes which the service has not saved.
    pub fn remembered(&self) -> impl Iterator<Item = HashRange> {
        let remembered = self.0.iter().filter(|(_, (_, mark))| *mark != Mark::Unused);
        remembered.map(|(&(_, first), &(last, _))| HashRange { first, last })
    }

    pub fn is_blank(&self) -> bool {
        self.remembered().next().is_none()
    }

    /// Notes that the service serves a shard.
    pub fn serve(&mut self, shard: &Shard, mark: Mark) {
        let is_used = mark == Mark::Unused && self.remembers(shard);
        self.set(
            &shard.key.namespace,
            shard.range,
            Some(if is_used { Mark::Used } else { mark }),
        );
    }

    /// Notes a request for a key. An elastic shard passes its present range.
    pub fn touch(&mut self, namespace: &Arc<str>, hash: u64, range: Option<HashRange>) {
        let found = self
            .overlapping(
                namespace,
                HashRange {
                    first: hash,
                    last: hash,
                },
            )
            .next();
        if let Some((started, Mark::Unused)) = found {
            self.set(namespace, range.unwrap_or(started), Some(Mark::Used));
        }
    }

    /// Notes that a shard is no longer served. Only its return under `token` keeps the remembered values valid.
    pub fn stop(&mut self, shard: &Shard, token: Option<Token>) {
        self.set(
            &shard.key.namespace,
            shard.range,
            self.remembers(shard).then_some(Mark::Lost(token)),
        );
    }

    /// Notes the process's exit. The owned keys get this mark.
    pub fn forget(&mut self, owned: Mark) {
        self.0.retain(|_, (_, mark)| {
            if *mark == Mark::Used {
                *mark = owned;
            }
            !matches!(mark, Mark::Lost(_))
        });
    }
}

#[cfg(test)]
mod tests {
    use api_client::peer::ShardKey;

    use super::*;

    fn shard(first: u64, last: u64) -> Shard {
        let namespace = "orders".into();
        Shard::elastic(ShardKey { namespace, shard: 0 }, HashRange { first, last })
    }

    fn token(shard_epoch: u64) -> Token {
        Token {
            mesh_epoch: 1,
            shard_epoch,
        }
    }

    #[test]
    fn only_overlapping_keys_under_another_token_are_stale() {
        let mut memory = Memory::default();
        memory.serve(&shard(10, 19), Mark::Used);
        memory.stop(&shard(10, 19), Some(token(1)));
        assert!(memory.has_foreign_keys() && !memory.is_stale(&shard(10, 19), token(1)));
        for (first, last, expected) in [(0, 9, false), (0, 10, true), (19, 19, true), (20, u64::MAX, false)] {
            assert_eq!(memory.is_stale(&shard(first, last), token(2)), expected, "{first}");
        }
        memory.serve(&shard(10, 19), Mark::Unused);
        assert!(memory.remembers(&shard(10, 19)) && !memory.has_foreign_keys());
    }

    #[test]
    fn restart_forgets_a_stopped_child_and_keeps_its_siblings() {
        let mut memory = Memory::default();
        memory.serve(&shard(0, u64::MAX), Mark::Used);
        memory.stop(&shard(5, 5), Some(token(2)));
        assert!(memory.is_stale(&shard(5, 5), token(3)));
        memory.forget(Mark::Used);
        let stale = [0, 4, 5, 6, u64::MAX].map(|hash| memory.is_stale(&shard(hash, hash), token(3)));
        assert_eq!(stale, [true, true, false, true, true]);
    }

    #[test]
    fn only_the_child_that_had_a_request_is_remembered() {
        let (mut memory, children) = (Memory::default(), [shard(0, 4), shard(5, 9)]);
        memory.serve(&shard(0, 9), Mark::Unused);
        memory.touch(&"orders".into(), 7, Some(children[1].range));
        assert_eq!(children.each_ref().map(|child| memory.remembers(child)), [false, true]);
        memory.stop(&children[0], Some(token(1)));
        memory.forget(Mark::Unused);
        assert!(memory.is_blank());
    }

    #[test]
    fn keys_that_were_read_are_stale_for_an_owner() {
        let mut memory = Memory::default();
        memory.serve(&shard(5, 5), Mark::Read);
        assert!(memory.is_stale(&shard(0, 9), token(1)));
    }
}
