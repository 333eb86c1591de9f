//! Tracks the keys that a service may have in its memory, for `--cache restart`.
//!
//! It goes by ranges of key hashes, because a split or a merge gives the same keys another shard number.

use std::{collections::BTreeMap, sync::Arc};

use api_client::{peer::Shard, shards::Token};

/// Disjoint ranges, by namespace and first hash. Each has its last hash, and its token unless it is only read.
#[derive(Default, Clone)]
struct Ranges(BTreeMap<(Arc<str>, u64), (u64, Option<Token>)>);

impl Ranges {
    /// Returns the first hash, the last hash and the token of each range that overlaps a shard.
    fn overlapping(&self, shard: &Shard) -> impl Iterator<Item = (u64, u64, Option<Token>)> {
        let at = |hash| (Arc::clone(&shard.key.namespace), hash);
        let before_end = self.0.range(at(0)..=at(shard.range.last)).rev();
        before_end
            .map(|((_, first), (last, token))| (*first, *last, *token))
            .take_while(|(_, last, _)| *last >= shard.range.first)
    }

    fn remove(&mut self, shard: &Shard) {
        let at = |hash| (Arc::clone(&shard.key.namespace), hash);
        for (first, last, token) in Vec::from_iter(self.overlapping(shard)) {
            self.0.remove(&at(first));
            if first < shard.range.first {
                self.0.insert(at(first), (shard.range.first - 1, token));
            }
            if last > shard.range.last {
                self.0.insert(at(shard.range.last + 1), (last, token));
            }
        }
    }

    fn insert(&mut self, shard: &Shard, token: Option<Token>) {
        self.remove(shard);
        let start = (Arc::clone(&shard.key.namespace), shard.range.first);
        self.0.insert(start, (shard.range.last, token));
    }
}

#[derive(Default)]
pub(super) struct Memory {
    /// The keys for which requests may reach the service now.
    served: Ranges,
    /// The keys for which requests may have reached its current process.
    remembered: Ranges,
}

impl Memory {
    /// Returns true if another owner may have changed a key of the shard that the service remembers.
    pub fn is_stale(&self, shard: &Shard, token: Token) -> bool {
        let mut remembered = self.remembered.overlapping(shard);
        remembered.any(|(_, _, before)| before != Some(token))
    }

    /// Notes that the service serves a shard: as its owner, or without a token as a reader.
    pub fn serve(&mut self, shard: &Shard, token: Option<Token>) {
        self.served.insert(shard, token);
        self.remembered.insert(shard, token);
    }

    pub fn stop(&mut self, shard: &Shard) {
        self.served.remove(shard);
    }

    /// Notes a restart. A shard that is stopping still counts, because its last requests may reach the new process.
    pub fn forget(&mut self) {
        self.remembered.clone_from(&self.served);
    }
}

#[cfg(test)]
mod tests {
    use api_client::{peer::ShardKey, shards::HashRange};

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
        memory.serve(&shard(10, 19), Some(token(1)));
        memory.stop(&shard(10, 19));
        assert!(!memory.is_stale(&shard(10, 19), token(1)));
        for (first, last, expected) in [(0, 9, false), (0, 10, true), (19, 19, true), (20, u64::MAX, false)] {
            assert_eq!(memory.is_stale(&shard(first, last), token(2)), expected, "{first}");
        }
    }

    #[test]
    fn restart_forgets_a_stopped_child_and_keeps_its_siblings() {
        let mut memory = Memory::default();
        memory.serve(&shard(0, u64::MAX), Some(token(1)));
        memory.stop(&shard(5, 5));
        assert!(memory.is_stale(&shard(5, 5), token(3)));
        memory.forget();
        let stale = [0, 4, 5, 6, u64::MAX].map(|hash| memory.is_stale(&shard(hash, hash), token(3)));
        assert_eq!(stale, [true, true, false, true, true]);
    }

    #[test]
    fn keys_that_were_read_are_stale_for_an_owner() {
        let mut memory = Memory::default();
        memory.serve(&shard(5, 5), None);
        assert!(memory.is_stale(&shard(0, 9), token(1)));
    }
}
