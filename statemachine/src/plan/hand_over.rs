//! Hand-over: a peer that is about to stop reports `HANDING_OVER`, and [`super::reconcile`] moves its shards away.
//!
//! Nothing of it is replicated but the moves. A new leader goes on after the peer's next heartbeat.

use std::collections::BTreeSet;

use super::shards::{about_to_drain, somebody_takes};
use crate::{
    MeshState, PeerId,
    load::Loads,
    presence::Condition,
    record::{NamespacePhase, ShardId, ShardStatus},
};

/// Returns true if a peer's latest report asks for a hand-over.
pub(super) fn is_handing_over(loads: &Loads, peer: &PeerId) -> bool {
    loads
        .peer(peer)
        .is_some_and(|peer| peer.condition == Some(Condition::HandingOver))
}

/// Returns true if a peer owns shards and none of them can move, so that it would wait in vain.
///
/// `condition` returns another peer's latest condition. The search ends at the first shard that can move.
#[must_use]
pub fn is_stuck(mesh: &MeshState, peer: &PeerId, condition: impl Fn(&PeerId) -> Option<Condition>) -> bool {
    let mut excluded = about_to_drain(mesh);
    let ids = mesh.peers_after(None).map(|other| &other.id);
    excluded.extend(ids.filter(|id| condition(id).is_some_and(|condition| condition != Condition::Ready)));
    if mesh.shards_owned(peer) == 0 || mesh.moving().any(|shard| shard.owner.as_ref() == Some(peer)) {
        return false;
    }
    let mut tried_selectors = BTreeSet::new();
    let mut after = None;
    loop {
        let next = mesh
            .owned_after(peer, after.as_ref())
            .find(|shard| shard.status == ShardStatus::Active);
        let Some(namespace) = next.and_then(|shard| mesh.namespace(&shard.id.namespace)) else {
            return true;
        };
        let is_untried = namespace.phase != NamespacePhase::Deleting && tried_selectors.insert(&namespace.spec.peers);
        if is_untried && somebody_takes(mesh, &namespace.id, peer, &excluded) {
            return false;
        }
        after = Some(ShardId {
            namespace: namespace.id.clone(),
            index: u32::MAX,
        });
    }
}
