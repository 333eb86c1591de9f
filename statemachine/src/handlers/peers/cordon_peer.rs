//! `peers.cordon`

use crate::{
    CordonPeer, Effects, Event, Handler, MeshState, Record, Rejection, Rule, View, check,
    handlers::{check_not_draining, require_peer, status_reason},
    protection,
    record::{Kind, Peer, PeerStatus},
};

impl Handler for CordonPeer {
    fn action(&self) -> &'static str {
        "peers.cordon"
    }

    fn target(&self) -> Option<(Kind, String)> {
        Some((Kind::Peer, self.id.to_string()))
    }

    /// A cordoned peer without shards is out of service. Shards that are still moving away count as gone.
    fn also_counts_as(&self, mesh: &MeshState) -> Vec<&'static str> {
        let stays = |id| mesh.shard(id).is_some_and(|shard| shard.moving.is_none());
        let is_emptied = mesh.shard_count() > 0 && !mesh.owned_by(&self.id).any(stays);
        protection::actions_of_manual_drain(mesh, is_emptied)
    }

    fn rules(&self) -> &'static [&'static Rule] {
        &[check::PEER_EXISTS, check::PEER_NOT_DRAINING]
    }

    fn validate(&self, view: &View<'_>) -> Result<Effects, Rejection> {
        let before = require_peer(view, &self.id)?;
        let draining = matches!(before.status, PeerStatus::Draining | PeerStatus::Drained);
        check_not_draining(view, before, draining)?;
        match before.status {
            PeerStatus::Cordoned | PeerStatus::Draining | PeerStatus::Drained => Ok(Effects::unchanged()),
            PeerStatus::Active => {
                let after = Peer {
                    status: PeerStatus::Cordoned,
                    status_reason: status_reason(view, PeerStatus::Cordoned),
                    ..before.clone()
                };
                Ok(Effects::default()
                    .put(Record::Peer(after.into()))
                    .event(Event::PeerCordoned(self.id.clone())))
            }
        }
    }
}
