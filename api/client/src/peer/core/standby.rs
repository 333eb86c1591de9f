//! Decides which shards the program follows as a standby or a reader.

use std::collections::BTreeSet;

use super::{Action, Core, Owner, ShardKey};

/// The terms on which a peer follows a shard.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Following {
    pub(super) owner: Owner,
    pub(super) is_reader: bool,
}

impl Core {
    pub(super) fn unfollow(&mut self, key: &ShardKey, actions: &mut Vec<Action>) {
        if let Some((shard, _)) = self.following.remove(key) {
            actions.push(Action::Standby {
                shard,
                owner: None,
                is_reader: false,
            });
        }
    }

    pub(super) fn follow(&mut self, keys: &BTreeSet<ShardKey>, actions: &mut Vec<Action>) {
        for key in keys {
            if self.working.get(key).is_some() {
                self.following.remove(key);
                continue;
            }
            let state = self.view.get(key).filter(|_| self.leaving.is_none());
            // A promoted standby keeps its data until it starts.
            if state.is_some_and(|state| state.is_owner || self.working.has_other_in(&state.shard)) {
                continue;
            }
            let Some((shard, wanted)) = state.and_then(|state| Some((&state.shard, state.followed.as_ref()?))) else {
                self.unfollow(key, actions);
                continue;
            };
            if self.following.get(key).is_none_or(|(_, current)| current != wanted) {
                self.following.insert(key.clone(), (shard.clone(), wanted.clone()));
                actions.push(Action::Standby {
                    shard: shard.clone(),
                    owner: Some(wanted.owner.clone()),
                    is_reader: wanted.is_reader,
                });
            }
        }
    }
}
