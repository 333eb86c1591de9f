//! The peers that have seen a history that this cluster lacks, because its disks were rolled back.
//!
//! The lost history may have given any shard to another peer, under a higher token. A restarted process cannot know
//! that, so no peer of such a service gets a lease. Other services keep theirs, because a peer can lie.

use imbl::OrdMap;

use crate::{PeerId, Revision, ServiceId};

/// A process that is ahead of this cluster.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PeerAhead {
    /// The service that its credential is for; none for a registered peer, which speaks only for itself.
    pub service: Option<ServiceId>,
    /// Its name.
    pub id: PeerId,
    /// The revision at which it joined, if it has.
    pub joined: Option<Revision>,
}

/// The peers that were ahead so recently that they may hold a lease of the lost history. A clone copies none of them.
#[derive(Debug, Default, Clone)]
pub struct PeersAhead(OrdMap<Option<ServiceId>, OrdMap<PeerId, (PeerAhead, u64)>>);

impl PeersAhead {
    pub(super) fn insert(&mut self, peer: PeerAhead, until_ms: u64) {
        let peers = self.0.entry(peer.service.clone()).or_default();
        peers.insert(peer.id.clone(), (peer, until_ms));
    }

    pub(super) fn remove_expired(&mut self, now_ms: u64) {
        for (peer, until_ms) in std::mem::take(&mut self.0).values().flat_map(OrdMap::values) {
            if now_ms < *until_ms {
                self.insert(peer.clone(), *until_ms);
            }
        }
    }

    /// Returns true if no peer of the service may get a lease.
    #[must_use]
    pub fn blocks(&self, service: &Option<ServiceId>) -> bool {
        service.is_some() && self.0.contains_key(service)
    }

    /// Returns true if this very process was ahead.
    #[must_use]
    pub fn contains(&self, peer: &PeerAhead) -> bool {
        let known = self.0.get(&peer.service).and_then(|peers| peers.get(&peer.id));
        known.is_some_and(|(known, _)| known == peer)
    }

    /// Returns the peers, ordered by service.
    pub fn iter(&self) -> impl Iterator<Item = &PeerAhead> {
        self.0.values().flat_map(OrdMap::values).map(|(peer, _)| peer)
    }
}
