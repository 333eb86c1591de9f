//! Caches the status counts that need a scan of all peers, because every open console polls the status.

use parking_lot::Mutex;
use statemachine::{Hash, MeshState, PeersByStatus, presence::Census};

#[derive(Clone, Copy)]
pub(super) struct PeerCounts {
    pub(super) by_status: PeersByStatus,
    pub(super) census: Census,
    pub(super) stopped: usize,
}

/// The counts of the last state that was asked for, with that state's digest.
#[derive(Default)]
pub(in crate::services) struct PeerCountCache(Mutex<Option<(Hash, PeerCounts)>>);

impl PeerCountCache {
    pub(super) fn get(&self, mesh: &MeshState) -> PeerCounts {
        let digest = mesh.digest();
        let cached = *self.0.lock();
        if let Some((_, counts)) = cached.filter(|(counted, _)| *counted == digest) {
            return counts;
        }
        let counts = PeerCounts {
            by_status: mesh.peers_by_status(),
            census: Census::of(mesh),
            stopped: mesh.peers_after(None).filter(|peer| peer.is_stopped()).count(),
        };
        *self.0.lock() = Some((digest, counts));
        counts
    }
}
