//! Owners' endpoints in watches.
//!
//! Endpoints are not stored in a shard's record. They come from the node's current state, also when history is replayed: a
//! router has no use for an address that the peer has left.

use proto::v1::{audit_record::record, watch_message};
use statemachine::{Change, MeshState, NamespaceId, Record, record::Peer};

use crate::wire::convert;

/// Maximum size of the endpoints in a change's `before`. With more, a unit of 500 shards could exceed gRPC's 4 MiB.
const BEFORE_BYTES_MAX: usize = 2048;

/// Sets the routing fields on both sides of a change to a shard.
pub(super) fn attach(change: &mut watch_message::Change, current: &MeshState) {
    for (side, bytes_max) in [(&mut change.before, BEFORE_BYTES_MAX), (&mut change.after, usize::MAX)] {
        if let Some(record::Record::Shard(shard)) = side.as_mut().and_then(|side| side.record.as_mut()) {
            convert::add_routing(shard, current);
            if shard.owner_endpoints.iter().map(String::len).sum::<usize>() > bytes_max {
                shard.owner_endpoints.clear();
            }
        }
    }
}

/// Returns the peer whose endpoints a change adds, changes or removes.
pub(super) fn changed_peer(change: &Change) -> Option<&Peer> {
    match (&change.before, &change.after) {
        (Some(Record::Peer(before)), Some(Record::Peer(after))) if before.spec.endpoints == after.spec.endpoints => {
            None
        }
        (_, Some(Record::Peer(peer))) | (Some(Record::Peer(peer)), None) => Some(peer),
        _ => None,
    }
}

/// Returns the notice for a change to the endpoints of a peer that owns shards in a namespace that `is_watched`.
///
/// If the peer owns no shards in `current`, later units of the watch reassign all its shards, so no notice is needed.
pub(super) fn notice(
    change: &Change,
    current: &MeshState,
    is_watched: impl Fn(&NamespaceId) -> bool,
) -> Option<watch_message::EndpointChange> {
    let peer = changed_peer(change)?;
    let is_owner = current.owned_by(&peer.id).any(|shard| is_watched(&shard.namespace));
    is_owner.then(|| watch_message::EndpointChange {
        peer: peer.id.to_string(),
        endpoints: convert::owner_endpoints(current, peer.id.as_str()),
    })
}
