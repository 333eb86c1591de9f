//! The endpoints of owners and readers in watches.
//!
//! Endpoints are not stored in a shard's record. They come from the node's current state, also when history is replayed: a
//! router has no use for an address that the peer has left.

use prost::Message as _;
use proto::v1::{self, audit_record::record, watch_message};
use statemachine::{Change, MeshState, NamespaceId, Record, record::Peer};

use crate::wire::convert;

/// Maximum size of the endpoints in a change's `before`. With more, a unit of 500 shards could exceed gRPC's 4 MiB.
const BEFORE_BYTES_MAX: usize = 2048;
/// Maximum size of all readers' endpoints in one unit, for the same reason. A router sends reads to the owner instead.
const READER_BYTES_MAX: usize = 256 * 1024;

/// Sets the routing fields on both sides of a unit's changes to shards.
pub(super) fn attach(changes: &mut [watch_message::Change], current: &MeshState) {
    let mut reader_bytes = 0;
    for change in changes {
        if let Some(before) = shard_of(&mut change.before) {
            convert::add_routing(before, current);
            before.reader_endpoints.clear();
            if before.owner_endpoints.iter().map(String::len).sum::<usize>() > BEFORE_BYTES_MAX {
                before.owner_endpoints.clear();
            }
        }
        if let Some(after) = shard_of(&mut change.after) {
            convert::add_routing(after, current);
            after.reader_endpoints.retain(|reader| {
                reader_bytes += reader.encoded_len();
                reader_bytes <= READER_BYTES_MAX
            });
        }
    }
}

fn shard_of(side: &mut Option<v1::audit_record::Record>) -> Option<&mut v1::Shard> {
    match side.as_mut()?.record.as_mut()? {
        record::Record::Shard(shard) => Some(shard),
        _ => None,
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

/// Returns the notice for a change to the endpoints of a peer that owns or reads shards in a namespace that `is_watched`.
///
/// If the peer has no such shards in `current`, later units of the watch reassign all its shards, so no notice is needed.
pub(super) fn notice(
    change: &Change,
    current: &MeshState,
    is_watched: impl Fn(&NamespaceId) -> bool,
) -> Option<watch_message::EndpointChange> {
    let peer = changed_peer(change)?;
    let mut served = current.owned_by(&peer.id).chain(current.read_by(&peer.id));
    let is_server = served.any(|shard| is_watched(&shard.namespace));
    is_server.then(|| watch_message::EndpointChange {
        peer: peer.id.to_string(),
        endpoints: convert::peer_endpoints(current, peer.id.as_str()),
    })
}
