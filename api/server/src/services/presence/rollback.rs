//! Notices that the disks of all nodes were rolled back. Their state is consistent, so only the peers can show it.

use statemachine::{
    MeshState, PeerId, Revision, ServiceId,
    presence::{PeerAhead, ReplicatedHealth},
    record::Peer,
};

use super::{Api, not_tracking};
use crate::{Error, call::Call};

/// The name of a history up to one revision. Peers keep the last one that they got.
#[derive(Debug, Clone, Copy)]
pub(super) struct HistoryMark {
    /// A part of the first timeline's id, which differs in a mesh that was founded anew.
    origin: u64,
    epoch: u64,
    /// A part of the current timeline's id.
    timeline: u64,
    revision: u64,
    /// A part of the audit chain's hash after that revision.
    chain: u64,
}

fn prefix(bytes: &[u8]) -> u64 {
    bytes.first_chunk().copied().map_or(0, u64::from_be_bytes)
}

/// Returns the revision at which an encoded mark was given out.
pub(in crate::services) fn revision_of_mark(mark: &[u8]) -> Option<Revision> {
    HistoryMark::decode(mark).map(|mark| Revision(mark.revision))
}

impl HistoryMark {
    pub(super) fn of(mesh: &MeshState) -> Self {
        let first = mesh.timelines().first();
        Self {
            origin: first.map_or(0, |first| prefix(&first.id.0.to_be_bytes())),
            epoch: mesh.epoch().0,
            timeline: prefix(&mesh.position().timeline.0.to_be_bytes()),
            revision: mesh.position().revision.0,
            chain: prefix(&mesh.chain().0),
        }
    }

    pub(super) fn encode(self) -> Vec<u8> {
        let words = [self.origin, self.epoch, self.timeline, self.revision, self.chain];
        words.map(u64::to_be_bytes).concat()
    }

    fn decode(bytes: &[u8]) -> Option<Self> {
        let (words, []) = bytes.as_chunks() else {
            return None;
        };
        let [origin, epoch, timeline, revision, chain] = <[[u8; 8]; 5]>::try_from(words).ok()?.map(u64::from_be_bytes);
        Some(Self {
            origin,
            epoch,
            timeline,
            revision,
            chain,
        })
    }

    /// Returns true if the mesh has lost this history without beginning a new timeline. `mesh` must be confirmed.
    fn is_lost(self, mesh: &MeshState) -> bool {
        let head = Self::of(mesh);
        let chain = mesh.chain_at(Revision(self.revision));
        let differs = self.revision > head.revision || chain.is_some_and(|chain| prefix(&chain.0) != self.chain);
        self.origin == head.origin && (self.epoch > head.epoch || (self.timeline == head.timeline && differs))
    }
}

impl Api {
    /// Compares the history in a heartbeat with the confirmed state. Returns true if the peer may get a lease.
    pub(super) fn check_history(
        &self,
        mesh: &MeshState,
        peer: &Peer,
        (seen, mark): (Revision, &[u8]),
        now_ms: u64,
    ) -> Result<bool, Error> {
        let sender = PeerAhead {
            service: peer.service().cloned(),
            id: peer.id.clone(),
            joined: ReplicatedHealth::of(peer).joined,
        };
        let (known, is_view_ahead) = (self.core.presence.peers_ahead(), seen > mesh.position().revision);
        let is_ahead = HistoryMark::decode(mark).is_some_and(|mark| mark.is_lost(mesh))
            // A revision names no timeline, so it may also be one that a restore has cut off.
            || (is_view_ahead && mesh.last_cut().is_none())
            // Its view stays wrong after the cluster has passed that revision.
            || (sender.joined.is_some() && known.contains(&sender));
        if !is_ahead {
            return Ok(!is_view_ahead && !known.blocks(&sender.service));
        }
        self.record_ahead(sender, now_ms).map(|()| false)
    }

    /// Compares the history in a join with the confirmed state. A process that joined after the disks were copied is
    /// unknown here, so it can send no heartbeat.
    pub(in crate::services) async fn check_joiner_history(
        &self,
        call: &Call,
        service: &ServiceId,
        id: &PeerId,
        mark: &[u8],
    ) -> Result<(), Error> {
        let handle = &self.core.handle;
        // A local view has all that a true mark names, unless this node has only just become the leader.
        let Some(mark) = HistoryMark::decode(mark).filter(|mark| mark.is_lost(&handle.view().state().mesh)) else {
            return Ok(());
        };
        if !mark.is_lost(&handle.confirm_active(call.deadline).await??.state().mesh) {
            return Ok(());
        }
        let joiner = PeerAhead {
            service: Some(service.clone()),
            id: id.clone(),
            joined: None,
        };
        self.record_ahead(joiner, handle.mesh_time_ms()?)
    }

    fn record_ahead(&self, peer: PeerAhead, now_ms: u64) -> Result<(), Error> {
        let is_recorded = self.core.presence.record_ahead(peer, now_ms);
        is_recorded.then_some(()).ok_or_else(not_tracking)
    }
}
