//! Applies the updates of the watch to the peer's view of its shards.

use std::sync::Arc;

use proto::v1::{
    self,
    namespace::Ownership,
    shard::{
        Status,
        r#move::{Cause, Step},
    },
};

use super::{Core, DirtyShards, Following, Moving, Owner, Position, Shard, ShardKey};
use crate::shards::{Change, Token, Update};

/// A shard's state in the peer's view.
#[derive(Debug, Clone)]
pub(super) struct ShardView {
    pub(super) shard: Shard,
    pub(super) is_owner: bool,
    pub(super) affinity: bool,
    status: Status,
    pub(super) token: Token,
    pub(super) moving: Option<Moving>,
    /// The live owner, if the shard moves to this peer.
    source: Option<Owner>,
    /// Set if this peer is a replica or a reader.
    pub(super) followed: Option<Following>,
}

impl ShardView {
    /// Returns true if this peer owns the shard and its status allows serving.
    pub(super) fn is_served_by_owner(&self) -> bool {
        let served = match self.status {
            Status::Active | Status::Paused => true,
            Status::Moving => self.moving.is_some_and(|moving| moving.step == Step::Preparing),
            Status::Unspecified | Status::Disabled => false,
        };
        self.is_owner && served
    }
}

impl Core {
    /// Returns the owner of a shard that moves to this peer; `None` if it has no owner or the owner is dead.
    pub fn source(&self, shard: &ShardKey) -> Option<&Owner> {
        self.view.get(shard)?.source.as_ref()
    }

    /// Returns the shard that has a number in the view.
    pub fn shard(&self, key: &ShardKey) -> Option<&Shard> {
        self.view.get(key).map(|state| &state.shard)
    }

    /// Returns a shard's epoch; 0 if the view lacks it.
    pub(in crate::peer) fn shard_epoch(&self, key: &ShardKey) -> u64 {
        self.view.get(key).map_or(0, |state| state.token.shard_epoch)
    }

    /// Returns true if a shard of the view has affinity ownership.
    pub(in crate::peer) fn is_affinity_shard(&self, key: &ShardKey) -> bool {
        self.view.get(key).is_some_and(|state| state.affinity)
    }

    /// Returns the shards that this peer should serve, but has not begun to start.
    pub(in crate::peer) fn unstarted(&self) -> impl Iterator<Item = &ShardKey> {
        let wanted = self
            .view
            .iter()
            .filter(|(_, state)| state.is_served_by_owner() && self.leaving.is_none());
        wanted.map(|(key, _)| key).filter(|key| !self.serving.contains_key(key))
    }

    /// Returns the shards that would start now if no stop were running.
    pub(in crate::peer) fn waiting_for_stops(&self) -> Vec<Shard> {
        if !self.may_start() || !self.has_running_stop() {
            return Vec::new();
        }
        self.unstarted().filter_map(|key| self.shard(key).cloned()).collect()
    }

    /// Returns true if this peer owns a shard that no peer may serve.
    pub(in crate::peer) fn is_disabled(&self, key: &ShardKey) -> bool {
        let state = self.view.get(key);
        let is_replaced = self.working.get(key).is_some_and(|shard| self.is_replaced(shard));
        !is_replaced && state.is_some_and(|state| state.is_owner && state.status == Status::Disabled)
    }

    /// Returns the position of a revision in the current watch.
    fn position_at(&self, revision: u64) -> Position {
        let epoch = self.watch_epoch.unwrap_or_default();
        Position { epoch, revision }
    }

    pub(super) fn apply_update(&mut self, update: Update) {
        match update {
            Update::Whole { revision, shards } => {
                self.clear_view();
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
                            self.remove(&ShardKey { namespace, shard });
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

    pub(super) fn clear_view(&mut self) {
        self.view.clear();
        self.view_extents = Default::default();
        self.dirty = DirtyShards::All;
    }

    fn remove(&mut self, key: &ShardKey) {
        self.dirty.add(key);
        if let Some(state) = self.view.remove(key) {
            // A unit may list the children before their parent.
            self.view_extents.remove_if(state.shard.extent(), |other| other == key);
        }
    }

    fn put(&mut self, shard: v1::Shard) {
        let status = shard.status();
        let affinity = shard.ownership() == Ownership::Affinity;
        let key = ShardKey {
            namespace: Arc::from(shard.namespace.as_str()),
            shard: shard.shard,
        };
        self.remove(&key);
        let Some(identity) = Shard::of_record(key.clone(), &shard) else {
            return;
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
        let is_reader = shard.readers.contains(&self.id);
        let follows = !shard.owner.is_empty() && (is_reader || shard.replicas.contains(&self.id));
        let owner = Owner {
            id: shard.owner,
            endpoints: shard.owner_endpoints,
        };
        self.view_extents.insert(identity.extent(), key.clone());
        let state = ShardView {
            shard: identity,
            is_owner: owner.id == self.id,
            affinity,
            status,
            token,
            moving,
            followed: follows.then(|| Following {
                owner: owner.clone(),
                is_reader,
            }),
            source: has_source.then_some(owner),
        };
        self.view.insert(key, state);
    }
}
