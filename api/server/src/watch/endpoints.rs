//! Owners' endpoints in watches.
//!
//! Endpoints are not stored in a shard's record. They come from the node's current state, also when history is replayed: a
//! router has no use for an address that the peer has left.

use proto::v1::{audit_record::record, watch_message};
use statemachine::{Change, MeshState, Record};

use crate::wire::convert;

/// Sets `owner_endpoints` in `shown.after`, if the change is about a shard.
pub(super) fn attach(shown: &mut watch_message::Change, change: &Change, current: &MeshState) {
    if let Some(Record::Shard(shard)) = &change.after
        && let Some(record::Record::Shard(after)) = shown.after.as_mut().and_then(|after| after.record.as_mut())
    {
        after.owner_endpoints = convert::owner_endpoints(current, shard);
    }
}

/// Returns the notice for a change to the endpoints of a peer that owns shards.
///
/// If the peer owns none in `current`, later units of the watch replace all its shards, so no notice is needed.
pub(super) fn notice(change: &Change, current: &MeshState) -> Option<watch_message::EndpointChange> {
    let Record::Peer(peer) = change.after.as_ref().or(change.before.as_ref())? else {
        return None;
    };
    if let (Some(Record::Peer(before)), Some(Record::Peer(after))) = (&change.before, &change.after)
        && before.spec.endpoints == after.spec.endpoints
    {
        return None;
    }
    let shard = current.owned_after(&peer.id, None).next()?;
    Some(watch_message::EndpointChange {
        peer: peer.id.to_string(),
        endpoints: convert::owner_endpoints(current, shard),
    })
}
