//! `peers.uncordon`

use crate::{
    Effects, Event, Handler, Record, Rejection, Rule, UncordonPeer, View, check,
    handlers::{check_not_draining, require_peer},
    record::{Kind, Peer, PeerStatus},
};

impl Handler for UncordonPeer {
    fn action(&self) -> &'static str {
        "peers.uncordon"
    }

    fn target(&self) -> Option<(Kind, String)> {
        Some((Kind::Peer, self.id.to_string()))
    }

    fn rules(&self) -> &'static [&'static Rule] {
        &[check::PEER_EXISTS, check::PEER_NOT_DRAINING]
    }

    fn validate(&self, view: &View<'_>) -> Result<Effects, Rejection> {
        let before = require_peer(view, &self.id)?;
        let draining = matches!(before.status, PeerStatus::Draining | PeerStatus::Drained);
        check_not_draining(view, before, draining)?;
        match before.status {
            PeerStatus::Active | PeerStatus::Draining | PeerStatus::Drained => Ok(Effects::unchanged()),
            PeerStatus::Cordoned => {
                let after = Peer {
                    status: PeerStatus::Active,
                    status_reason: String::new(),
                    ..before.clone()
                };
                Ok(Effects::default()
                    .put(Record::Peer(after.into()))
                    .event(Event::PeerUncordoned(self.id.clone())))
            }
        }
    }
}
