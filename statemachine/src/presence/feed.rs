//! Finds the peers whose replicated health may have changed, without reading the others.

use std::collections::BTreeSet;

use super::{ReplicatedHealth, replaced::replaced_peers};
use crate::{MeshState, PeerId, ServiceId, state::PeerRecords};

/// Follows the replicated state for one [`super::Table`].
#[derive(Debug, Default)]
pub struct HealthFeed {
    peers: PeerRecords,
    replaced: BTreeSet<PeerId>,
    /// The setting for which `replaced` was computed.
    suspect_after_ms: u64,
}

/// The difference between two results of [`ReplicatedHealth::all`].
#[derive(Debug, Default)]
pub struct HealthChanges<'a> {
    /// The peers that are new or may have changed.
    pub changed: Vec<(&'a PeerId, Option<&'a ServiceId>, ReplicatedHealth)>,
    /// The peers that are no longer registered.
    pub removed: Vec<PeerId>,
}

impl HealthFeed {
    /// Returns the changes since the previous call. The first call returns all peers.
    pub fn advance<'a>(&mut self, mesh: &'a MeshState) -> HealthChanges<'a> {
        let mut ids = self.peers.advance(mesh);
        let suspect_after_ms = mesh.settings().presence_suspect_after_ms;
        if !ids.is_empty() || suspect_after_ms != self.suspect_after_ms {
            let replaced: BTreeSet<PeerId> = replaced_peers(mesh).into_iter().cloned().collect();
            ids.extend(replaced.symmetric_difference(&self.replaced).cloned());
            (self.replaced, self.suspect_after_ms) = (replaced, suspect_after_ms);
        }
        let mut changes = HealthChanges::default();
        for id in ids {
            let Some(peer) = mesh.peer(&id) else {
                changes.removed.push(id);
                continue;
            };
            let mut stored = ReplicatedHealth::of(peer);
            stored.departing |= self.replaced.contains(&id);
            changes.changed.push((&peer.id, peer.service(), stored));
        }
        changes
    }
}
