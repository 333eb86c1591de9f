//! Decides which shards the program follows as a standby.

use std::collections::{BTreeMap, BTreeSet};

use super::{Core, Owner, ShardKey};

#[derive(Debug, Default)]
pub(super) struct Standbys {
    /// The followed shards, with their owners.
    pub(super) following: BTreeMap<ShardKey, Owner>,
    changes: BTreeMap<ShardKey, Option<Owner>>,
}

impl Core {
    /// Returns the shards with a new owner to follow, or with none, since the last call.
    pub fn take_standby_changes(&mut self) -> BTreeMap<ShardKey, Option<Owner>> {
        std::mem::take(&mut self.standbys.changes)
    }

    pub(super) fn follow(&mut self, shards: &BTreeSet<ShardKey>) {
        let Standbys { following, changes } = &mut self.standbys;
        for shard in shards {
            if self.serving.contains_key(shard) || self.stopping.contains(shard) {
                following.remove(shard);
                continue;
            }
            let state = self.view.get(shard).filter(|_| self.leaving.is_none());
            let wanted = state.and_then(|state| state.followed.as_ref());
            // A promoted standby keeps its data until it starts.
            if wanted == following.get(shard) || state.is_some_and(|state| state.is_owner) {
                continue;
            }
            match wanted {
                Some(owner) => following.insert(shard.clone(), owner.clone()),
                None => following.remove(shard),
            };
            changes.insert(shard.clone(), wanted.cloned());
        }
    }
}
