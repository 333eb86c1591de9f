//! The `hottest` entries of heartbeats: validation, ownership and display.

use std::cmp::Reverse;

use proto::v1;
use statemachine::{
    MeshState, NamespaceId, PeerId,
    presence::{HOTTEST_MAX, HotShard},
    record::ShardId,
};

use crate::Error;

/// Validates the entries and sorts them, heaviest first.
pub(super) fn parse(entries: &[v1::HotShard]) -> Result<Vec<HotShard>, Error> {
    if entries.len() > HOTTEST_MAX {
        let why = format!("{} entries are over the limit of {HOTTEST_MAX}", entries.len());
        return Err(Error::invalid("hottest", why)
            .measured(entries.len().to_string(), HOTTEST_MAX.to_string())
            .hint("send only the heaviest shards; `load` covers the others"));
    }
    let mut hottest: Vec<HotShard> = Vec::with_capacity(entries.len());
    for entry in entries {
        let namespace = NamespaceId::new(&entry.namespace).map_err(|error| {
            Error::invalid("hottest", error.to_string()).hint("give each entry the `namespace` of its shard")
        })?;
        let index = entry.shard;
        let id = ShardId { namespace, index };
        if hottest.iter().any(|hot| hot.id == id) {
            let why = format!("shard {id} is named twice");
            return Err(Error::invalid("hottest", why).hint("send one entry per shard"));
        }
        hottest.push(HotShard { id, load: entry.load });
    }
    hottest.sort_by_key(|hot| Reverse(hot.load));
    Ok(hottest)
}

/// Removes the entries for shards that the peer does not own, and returns their names.
///
/// They are not an error: a shard can move while a heartbeat is in flight, and a refusal would not renew the lease.
pub(super) fn remove_not_owned(hottest: &mut Vec<HotShard>, mesh: &MeshState, peer: &PeerId) -> Vec<String> {
    let not_owned = hottest.extract_if(.., |hot| {
        mesh.shard(&hot.id).and_then(|shard| shard.owner.as_ref()) != Some(peer)
    });
    not_owned.map(|hot| hot.id.to_string()).collect()
}

/// Converts the entries for shards that the peer still owns.
pub(super) fn to_messages(hottest: &[HotShard], mesh: &MeshState, peer: &PeerId) -> Vec<v1::HotShard> {
    let mut owned = hottest.to_vec();
    remove_not_owned(&mut owned, mesh, peer);
    let messages = owned.iter().map(|hot| v1::HotShard {
        namespace: hot.id.namespace.to_string(),
        shard: hot.id.index,
        load: hot.load,
    });
    messages.collect()
}
