//! `peers.forget`

use crate::{
    Effects, Event, ForgetPeers, Handler, Rejection, View,
    record::{Kind, Peer},
};

/// Maximum number of peers per command. Even the largest records then fit into one unit.
const BATCH_MAX: usize = 12;

impl Handler for ForgetPeers {
    fn action(&self) -> &'static str {
        "peers.forget"
    }

    fn target(&self) -> Option<(Kind, String)> {
        None
    }

    fn min_feature_level(&self) -> u32 {
        3
    }

    fn validate(&self, view: &View<'_>) -> Result<Effects, Rejection> {
        let due = view.mesh.peers_to_forget(view.stamp.mesh_time_ms).take(BATCH_MAX);
        Ok(due.map(forget).fold(Effects::default(), Effects::and))
    }
}

pub(super) fn forget(peer: &Peer) -> Effects {
    Effects::default()
        .delete(Kind::Peer, peer.id.as_str())
        .event(Event::PeerDeregistered(peer.id.clone()))
}
