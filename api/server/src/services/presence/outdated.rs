//! Limits the lease of a peer whose view lacks a change that took a shard from it.
//!
//! Such a lease counts from that change instead of from the heartbeat. A peer whose watch is a moment behind therefore
//! loses nothing, and a peer whose watch is stuck stops one lease after the change.

use raft::View;
use statemachine::{Revision, record::Peer};

use super::Api;
use crate::{Error, call::Call, read::history::ReadCancellation};

/// The state of the view that a heartbeat reports.
#[derive(Debug, Clone, Copy)]
pub(super) enum PeerView {
    /// It has every change that took a shard from the peer.
    Current,
    /// It lacks such a change, which was made at this mesh time or later.
    OutdatedSince(u64),
    /// The heartbeat names no revision.
    Unreported,
    /// The peer, or another of its service, has seen a history that this cluster lacks.
    OtherHistory,
}

impl Api {
    /// Compares the revision of a peer's view with the confirmed state.
    pub(super) async fn peer_view(
        &self,
        call: &Call,
        view: &View,
        peer: &Peer,
        seen: Revision,
    ) -> Result<PeerView, Error> {
        if statemachine::is_planted("stale-view-lease") {
            return Ok(PeerView::Current);
        }
        let mesh = &view.state().mesh;
        if seen == Revision(0) {
            return Ok(PeerView::Unreported);
        }
        if seen >= mesh.losses_known_from(peer) {
            let first_ms = mesh.first_loss_after(&peer.id, seen);
            return Ok(first_ms.map_or(PeerView::Current, PeerView::OutdatedSince));
        }
        // The view is older than this node's start or the peer's record. Its next revision may have taken a shard.
        let view = view.clone();
        let read = move |_: &ReadCancellation| Ok(view.unit(seen.next())?);
        let next = self.core.history.read(&call.request_id, call.deadline, read).await?;
        Ok(PeerView::OutdatedSince(
            next.map_or(0, |next| next.unit.stamp.mesh_time_ms),
        ))
    }
}
