//! `peers.leave`

use std::sync::Arc;

use crate::{
    Effects, Event, Handler, LeavePeer, Record, Rejection, Rule, View, check,
    handlers::require_peer,
    record::{Health, JoinedProcess, Kind, Peer},
};

impl Handler for LeavePeer {
    fn action(&self) -> &'static str {
        "peers.leave"
    }

    fn target(&self) -> Option<(Kind, String)> {
        Some((Kind::Peer, self.id.to_string()))
    }

    fn min_feature_level(&self) -> u32 {
        3
    }

    fn rules(&self) -> &'static [&'static Rule] {
        &[check::PEER_EXISTS, check::FIELDS_VALID, check::SECRET_IS_CURRENT]
    }

    fn validate(&self, view: &View<'_>) -> Result<Effects, Rejection> {
        let before = require_peer(view, &self.id)?;
        let registered = || Rejection::invalid("id", "only a joined peer can leave; drain and deregister this one");
        let joined = before.joined.as_deref().ok_or_else(registered);
        view.check_result(check::FIELDS_VALID, joined.clone().map(drop))?;
        let is_current = view.mesh.accepts_peer_secret(&self.id, self.secret_hash);
        let invalid = || Rejection::SecretInvalid { peer: self.id.clone() };
        view.check(check::SECRET_IS_CURRENT, is_current, true, is_current, invalid)?;
        let after = Peer {
            health: Health::Dead,
            health_since_ms: view.stamp.mesh_time_ms,
            joined: Some(Arc::new(JoinedProcess {
                secret_hash: None,
                ..joined?.clone()
            })),
            ..before.clone()
        };
        Ok(Effects::default()
            .put(Record::Peer(after.into()))
            .event(Event::PeerLeft(self.id.clone())))
    }
}
