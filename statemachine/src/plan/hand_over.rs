//! Hand-over: a peer that is about to stop reports `HANDING_OVER`, and [`super::reconcile`] moves its shards away.
//!
//! Only the moves are replicated. A new leader continues after the peer's next heartbeat.

use std::collections::BTreeSet;

use super::shards::has_possible_owner;
use crate::{
    MeshState, PeerId,
    load::{Exclusion, Loads, preferred_region},
    presence::Condition,
    record::{NamespacePhase, ShardId, ShardStatus},
    state::PeerFilterKey,
};

/// Returns true if a peer's latest report asks for a hand-over.
pub(super) fn is_handing_over(loads: &Loads, peer: &PeerId) -> bool {
    loads
        .peer(peer)
        .is_some_and(|peer| peer.condition == Some(Condition::HandingOver))
}

/// Returns true if a peer owns shards and none of them can move, so that it would wait in vain.
///
/// `condition` returns another peer's latest condition, which may be newer than `loads`.
/// The search ends at the first shard that can move.
#[must_use]
pub fn is_stuck(
    mesh: &MeshState,
    loads: &Loads,
    peer: &PeerId,
    condition: impl Fn(&PeerId) -> Option<Condition>,
) -> bool {
    if mesh.owned_count(peer) == 0 || mesh.moving_shards().any(|shard| shard.owner.as_ref() == Some(peer)) {
        return false;
    }
    let about_to_drain = mesh.peers_queued_for_drain();
    let accepts = |other: &PeerId| {
        other != peer
            && !about_to_drain.contains(other)
            && condition(other).is_none_or(|condition| condition == Condition::Ready)
            && loads
                .peer(other)
                .is_none_or(|load| load.exclusion != Some(Exclusion::Unfit))
    };
    let mut tried = BTreeSet::new();
    let mut after = None;
    loop {
        let next = mesh
            .owned_after(peer, after.as_ref())
            .find(|shard| shard.status == ShardStatus::Active);
        let Some(namespace) = next.and_then(|shard| mesh.namespace(&shard.id.namespace)) else {
            return true;
        };
        let spec = &namespace.spec;
        let is_untried = namespace.phase != NamespacePhase::Deleting
            && tried.insert((PeerFilterKey::of(mesh, namespace), preferred_region(spec)));
        if is_untried && has_possible_owner(mesh, namespace, accepts) {
            return false;
        }
        after = Some(ShardId {
            namespace: namespace.id.clone(),
            index: u32::MAX,
        });
    }
}
