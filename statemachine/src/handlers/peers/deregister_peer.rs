//! `peers.deregister`

use crate::{
    DeregisterPeer, Effects, Event, Handler, MeshState, Rejection, Rule, View, check,
    handlers::{check_not_draining, check_owns_nothing, require_peer},
    protection,
    record::{Health, Kind, Peer, PeerStatus},
};

impl Handler for DeregisterPeer {
    fn action(&self) -> &'static str {
        "peers.deregister"
    }

    fn target(&self) -> Option<(Kind, String)> {
        Some((Kind::Peer, self.id.to_string()))
    }

    /// Deregistering a serving peer takes it out of service, so the approval rule for drains also applies.
    fn also_counts_as(&self, mesh: &MeshState) -> Vec<&'static str> {
        let serves = |peer: &Peer| peer.status != PeerStatus::Drained && peer.health != Health::Dead;
        let is_drain =
            mesh.peer(&self.id).is_some_and(serves) && mesh.feature_level() >= protection::EXTENDED_RULES_LEVEL;
        Vec::from_iter(is_drain.then_some("peers.drain"))
    }

    fn rules(&self) -> &'static [&'static Rule] {
        &[check::PEER_EXISTS, check::PEER_NOT_DRAINING, check::PEER_OWNS_NOTHING]
    }

    fn validate(&self, view: &View<'_>) -> Result<Effects, Rejection> {
        let peer = require_peer(view, &self.id)?;
        // Its operation would be left without a target.
        check_not_draining(view, peer, peer.status == PeerStatus::Draining)?;
        check_owns_nothing(view, &self.id)?;
        Ok(Effects::default()
            .delete(Kind::Peer, self.id.as_str())
            .event(Event::PeerDeregistered(self.id.clone())))
    }
}
