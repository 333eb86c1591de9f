//! An index of the revisions that took shards away from each peer. The leader limits leases by it.
//!
//! It is built from units as they are committed, and is not stored. It therefore differs between nodes, and apply must
//! never read it.

use std::sync::Arc;

use imbl::OrdMap;

use super::MeshState;
use crate::{
    Change, Event, Outcome, PeerId, Record, Revision, Unit,
    record::{Health, MoveStep, Peer, Shard, ShardStatus},
};

/// Losses within this time share an entry, which bounds the entries of a peer.
const MERGE_WITHIN_MS: u64 = 100;
/// No lease outlasts this time under any settings. A peer keeps only the last of its older entries.
const KEEP_FOR_MS: u64 = 140_000;

/// The recent losses of all peers.
#[derive(Debug, Default, Clone)]
pub(super) struct Losses {
    /// Each peer's losses, oldest first.
    by_peer: OrdMap<PeerId, Arc<Vec<Loss>>>,
    /// The revision at which the state was loaded. Losses up to it are unknown.
    pub(super) loaded_at: Revision,
}

/// One or more changes that ended a peer's right to serve a shard.
#[derive(Debug, Clone, Copy)]
struct Loss {
    /// The mesh time of the first change.
    first_ms: u64,
    /// The revision of the last change.
    last: Revision,
    /// True if the peer may have held a lease, and the mesh does not wait for its acknowledgement.
    is_unilateral: bool,
}

impl Losses {
    fn push(&mut self, peer: &PeerId, loss: Loss) {
        let losses = Arc::make_mut(self.by_peer.entry(peer.clone()).or_default());
        match losses.last_mut() {
            Some(last) if loss.first_ms.saturating_sub(last.first_ms) < MERGE_WITHIN_MS => {
                last.last = loss.last;
                last.is_unilateral |= loss.is_unilateral;
            }
            Some(_) | None => {
                let old = losses.partition_point(|old| loss.first_ms.saturating_sub(old.first_ms) > KEEP_FOR_MS);
                losses.drain(..old.saturating_sub(1));
                losses.push(loss);
            }
        }
    }

    fn of(&self, peer: &PeerId) -> &[Loss] {
        self.by_peer.get(peer).map_or(&[], |losses| losses.as_slice())
    }
}

/// Returns the peer that may serve a shard, and the shard's part of its fencing token.
fn server(shard: &Shard) -> Option<(&PeerId, u64)> {
    let is_served = match shard.status {
        ShardStatus::Active | ShardStatus::Paused => true,
        ShardStatus::Moving => shard
            .moving
            .as_ref()
            .is_some_and(|moving| moving.step == MoveStep::Preparing),
        ShardStatus::Disabled => false,
    };
    Some((shard.owner.as_ref().filter(|_| is_served)?, shard.epoch))
}

/// Returns true if the unit splits or merges shards.
fn is_resize(unit: &Unit) -> bool {
    let resizes = |event: &Event| matches!(event, Event::ShardSplit { .. } | Event::ShardsMerged { .. });
    matches!(&unit.outcome, Outcome::Applied { events, .. } if events.iter().any(resizes))
}

impl MeshState {
    /// Indexes a change, whichever command made it.
    pub(super) fn index_loss(&mut self, change: &Change, unit: &Unit) {
        let (before, after) = match (&change.before, &change.after) {
            (Some(Record::Shard(before)), Some(Record::Shard(after))) => (before, Some(&**after)),
            // The owner keeps every hash, so it may serve the old shard until its view catches up. If it later loses a
            // new shard, that loss outdates every earlier view, including one that lacks the resize.
            (Some(Record::Shard(_)), None) if is_resize(unit) => return,
            (Some(Record::Shard(before)), None) => (before, None),
            (Some(Record::Peer(peer)), None) => {
                self.losses.by_peer.remove(&peer.id);
                return;
            }
            _ => return,
        };
        let Some((owner, _)) = server(before).filter(|served| Some(*served) != after.and_then(server)) else {
            return;
        };
        let Some(health) = self.peer(owner).map(|peer| peer.health) else {
            return;
        };
        let awaits_owner = after.is_some_and(|after| after.moving.is_some() && after.epoch == before.epoch);
        let loss = Loss {
            first_ms: unit.stamp.mesh_time_ms,
            last: unit.position.revision,
            is_unilateral: !awaits_owner && matches!(health, Health::Alive | Health::Suspect),
        };
        self.losses.push(owner, loss);
    }

    /// Returns the oldest revision for which [`Self::first_loss_after`] is complete.
    #[must_use]
    pub fn losses_known_from(&self, peer: &Peer) -> Revision {
        self.losses.loaded_at.max(peer.meta.created.revision)
    }

    /// Returns the mesh time of the first change after `revision` that took a shard from a peer, or raised its token.
    #[must_use]
    pub fn first_loss_after(&self, peer: &PeerId, revision: Revision) -> Option<u64> {
        let losses = self.losses.of(peer);
        let first = losses.get(losses.partition_point(|loss| loss.last <= revision))?;
        Some(first.first_ms)
    }

    /// Returns the mesh time of the first change since `since_ms` that took a shard from a live peer without waiting for
    /// its acknowledgement.
    #[must_use]
    pub fn first_unilateral_loss_since(&self, peer: &PeerId, since_ms: u64) -> Option<u64> {
        let losses = self.losses.of(peer);
        let first = losses.partition_point(|loss| loss.first_ms.saturating_add(MERGE_WITHIN_MS) <= since_ms);
        let found = losses.iter().skip(first).find(|loss| loss.is_unilateral)?;
        Some(found.first_ms)
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::*;
    use crate::{presence::Terms, record::definition};

    #[test]
    fn entries_are_bounded_and_an_old_view_stays_outdated() {
        let (mut mesh, peer) = (MeshState::default(), PeerId::new("a").unwrap());
        for revision in 1..=50_000 {
            let loss = Loss {
                first_ms: revision * 10,
                last: Revision(revision),
                is_unilateral: false,
            };
            mesh.losses.push(&peer, loss);
        }
        assert!(mesh.losses.of(&peer).len() as u64 <= KEEP_FOR_MS / MERGE_WITHIN_MS + 2);
        assert_eq!(mesh.first_loss_after(&peer, Revision(50_000)), None);
        assert_eq!(mesh.first_loss_after(&peer, Revision(49_995)), Some(499_910));
        assert!(mesh.first_loss_after(&peer, Revision(1)).unwrap() < 500_000 - KEEP_FOR_MS);
    }

    #[test]
    fn entries_outlast_every_lease() {
        let terms = Terms {
            drift_ms: definition("presence.drift").unwrap().max,
            ..Terms::default()
        };
        assert!(terms.expiry_ms(definition("presence.lease").unwrap().max) + MERGE_WITHIN_MS <= KEEP_FOR_MS);
    }
}
