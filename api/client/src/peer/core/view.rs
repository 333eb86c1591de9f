//! Applies the updates of the watch to the peer's view of its shards.

use std::sync::Arc;

use proto::v1::{self, namespace::Ownership, shard::r#move::Cause};

use super::{Core, DirtyShards, Moving, Owner, Position, ShardKey, ShardView};
use crate::shards::{Change, Token, Update};

impl Core {
    /// Returns the owner of a shard that moves to this peer; `None` if it has no owner or the owner is dead.
    pub fn source(&self, shard: &ShardKey) -> Option<&Owner> {
        self.view.get(shard)?.source.as_ref()
    }

    /// Returns the number of shards in a shard's namespace, if the view has it.
    pub(in crate::peer) fn shard_count(&self, shard: &ShardKey) -> Option<u32> {
        Some(self.view.get(shard)?.shard_count).filter(|count| *count > 0)
    }

    /// Returns the position of a revision in the current watch.
    fn position_at(&self, revision: u64) -> Position {
        let epoch = self.watch_epoch.unwrap_or_default();
        Position { epoch, revision }
    }

    pub(super) fn apply_update(&mut self, update: Update) {
        match update {
            Update::Whole { revision, shards } => {
                self.view.clear();
                self.dirty = DirtyShards::All;
                shards.into_iter().for_each(|shard| self.put(shard));
                self.view_position = Some(self.position_at(revision));
            }
            Update::Revision { revision, changes } => {
                for change in changes {
                    match change {
                        Change::Is(shard) => self.put(shard),
                        // A peer needs only the source's endpoints, and the update that starts the move carries them.
                        Change::Endpoints { .. } => {}
                        Change::Gone { namespace, shard } => {
                            let namespace = Arc::from(namespace);
                            let key = ShardKey { namespace, shard };
                            self.dirty.add(&key);
                            self.view.remove(&key);
                        }
                    }
                }
                self.advance_view(revision);
            }
            Update::Reached { revision } => self.advance_view(revision),
        }
    }

    /// Advances a view that has reached `after` in this epoch, because nothing changed between there and `until`.
    pub(super) fn skip_unchanged(&mut self, epoch: u64, after: u64, until: u64) {
        if let Some(seen) = &mut self.view_position
            && seen.epoch == epoch
            && seen.revision >= after
        {
            seen.revision = seen.revision.max(until);
        }
    }

    /// Records that the view is complete up to a revision. Does nothing before the first snapshot.
    ///
    /// If a watch of a later epoch resumes without a snapshot, the view is part of that epoch's history. A watch cannot
    /// resume from revisions that were cut off.
    fn advance_view(&mut self, revision: u64) {
        let position = self.position_at(revision);
        self.view_position = self.view_position.map(|seen| seen.max(position));
    }

    fn put(&mut self, shard: v1::Shard) {
        let status = shard.status();
        let affinity = shard.ownership() == Ownership::Affinity;
        let key = ShardKey {
            namespace: Arc::from(shard.namespace),
            shard: shard.shard,
        };
        let incoming = shard.moving.as_ref().filter(|moving| moving.to == self.id);
        let has_source = !shard.owner.is_empty() && incoming.is_some_and(|moving| moving.cause() != Cause::Died);
        let moving = shard.moving.map(|moving| Moving {
            begun: moving.begun,
            step: moving.step(),
            is_incoming: moving.to == self.id,
        });
        let token = Token::from(shard.token);
        // The mesh may have reached a later epoch while the watch was running.
        self.watch_epoch = self.watch_epoch.max(Some(token.mesh_epoch));
        let is_replica = !shard.owner.is_empty() && shard.replicas.contains(&self.id);
        let owner = Owner {
            id: shard.owner,
            endpoints: shard.owner_endpoints,
        };
        let state = ShardView {
            is_owner: owner.id == self.id,
            affinity,
            shard_count: shard.shard_count,
            status,
            token,
            moving,
            followed: is_replica.then(|| owner.clone()),
            source: has_source.then_some(owner),
        };
        self.dirty.add(&key);
        self.view.insert(key, state);
    }
}
