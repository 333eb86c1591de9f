//! `peers.register`

use crate::{
    Effects, Event, Handler, Record, RegisterPeer, Rejection, Rule, View, check,
    handlers::check_quota,
    record::{Kind, Peer},
};

impl Handler for RegisterPeer {
    fn action(&self) -> &'static str {
        "peers.register"
    }

    fn target(&self) -> Option<(Kind, String)> {
        Some((Kind::Peer, self.id.to_string()))
    }

    fn is_constant_time(&self) -> bool {
        true
    }

    fn rules(&self) -> &'static [&'static Rule] {
        &[check::FIELDS_VALID, check::RECORD_ABSENT, check::PEERS_BELOW_LIMIT]
    }

    fn validate(&self, view: &View<'_>) -> Result<Effects, Rejection> {
        view.check_result(check::FIELDS_VALID, self.spec.check(view.mesh.feature_level()))?;
        let taken = view.mesh.peer(&self.id).map(|peer| Rejection::AlreadyExists {
            kind: "peer".to_owned(),
            id: self.id.to_string(),
            current: peer.meta.etag(),
        });
        view.check_result(check::RECORD_ABSENT, taken.map_or(Ok(()), Err))?;
        let (measured, limit) = (view.mesh.peer_count(), view.mesh.settings().peers_max);
        check_quota(view, check::PEERS_BELOW_LIMIT, "peers", measured, limit)?;
        let peer = Peer::new(self.id.clone(), self.spec.clone());
        Ok(Effects::default()
            .put(Record::Peer(peer.into()))
            .event(Event::PeerRegistered(self.id.clone())))
    }
}
