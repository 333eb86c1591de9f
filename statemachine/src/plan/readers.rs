//! Finds the readers that cannot stay. Adding readers, and removing idle ones, depends on load and is planned elsewhere.

use super::targets::Readiness;
use crate::{MeshState, PeerId, SetReaders, load::Loads, record::Health, state::PeerFilter};

/// Returns the commands that remove dead, drained, stopping and unselected readers, and those over `readers_max`.
///
/// A reader holds no state that must be handed over, so it goes at once, and does not wait for a successor.
pub fn removals<'a>(mesh: &'a MeshState, loads: &'a Loads) -> impl Iterator<Item = SetReaders> {
    mesh.shards_with_readers().filter_map(move |shard| {
        let readers_max = mesh.namespace(&shard.id.namespace)?.elastic?.readers_max;
        let filter = PeerFilter::of(mesh, &shard.id.namespace)?;
        let stays = |id: &&PeerId| {
            let peer = mesh.peer(id).filter(|peer| filter.matches(peer));
            peer.is_some_and(|peer| !peer.must_evacuate() && peer.health != Health::Dead)
                && Readiness::of(loads, id) != Readiness::Stopping
        };
        let kept = || shard.readers.iter().filter(stays).take(readers_max as usize);
        (kept().count() < shard.readers.len()).then(|| SetReaders {
            id: shard.id.clone(),
            version: shard.meta.version,
            readers: kept().cloned().collect(),
        })
    })
}
