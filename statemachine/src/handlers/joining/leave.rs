//! `peers.leave`, by the process itself or after its crash, and the end of the wait for its successor.

use std::sync::Arc;

use crate::{
    Effects, EndRestartWaits, Event, Handler, LeavePeer, Record, Rejection, ReportCrash, Rule, View, check,
    handlers::require_peer,
    record::{Health, JoinedProcess, Kind, Peer, Recovery},
};

/// Maximum number of peers per [`EndRestartWaits`]. Even the largest records then fit into one unit.
const BATCH_MAX: usize = 6;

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
        self.leave(view, None)
    }
}

impl Handler for ReportCrash {
    fn action(&self) -> &'static str {
        self.leave.action()
    }

    fn target(&self) -> Option<(Kind, String)> {
        self.leave.target()
    }

    fn min_feature_level(&self) -> u32 {
        4
    }

    fn rules(&self) -> &'static [&'static Rule] {
        self.leave.rules()
    }

    fn validate(&self, view: &View<'_>) -> Result<Effects, Rejection> {
        self.leave.leave(view, Some(self.keep_for_ms))
    }
}

impl Handler for EndRestartWaits {
    fn action(&self) -> &'static str {
        "peers.end_restart_waits"
    }

    fn target(&self) -> Option<(Kind, String)> {
        None
    }

    fn min_feature_level(&self) -> u32 {
        4
    }

    fn validate(&self, view: &View<'_>) -> Result<Effects, Rejection> {
        let waits = view.mesh.restart_waits();
        let due = waits.take_while(|(until_ms, _)| *until_ms <= view.stamp.mesh_time_ms);
        let ended = due.take(BATCH_MAX).filter_map(|(_, id)| {
            let mut peer = view.mesh.peer(id)?.clone();
            Arc::make_mut(peer.joined.as_mut()?).recovery.keep_until_ms = None;
            Some(Record::Peer(peer.into()))
        });
        Ok(ended.fold(Effects::default(), Effects::put))
    }
}

impl LeavePeer {
    /// Ends the process. `keep_for_ms` is set if it has crashed.
    fn leave(&self, view: &View<'_>, keep_for_ms: Option<u64>) -> Result<Effects, Rejection> {
        let before = require_peer(view, &self.id)?;
        let registered = || Rejection::invalid("id", "only a joined peer can leave; drain and deregister this one");
        let joined = before.joined.as_deref().ok_or_else(registered);
        let valid = match keep_for_ms > Some(statemachine_rules::RESTART_WAIT_MAX_MS) {
            true => Err(Rejection::invalid("keepFor", "must be at most 10m")),
            false => joined.clone().map(drop),
        };
        view.check_result(check::FIELDS_VALID, valid)?;
        let is_current = view.mesh.accepts_peer_secret(&self.id, self.secret_hash);
        let invalid = || Rejection::SecretInvalid { peer: self.id.clone() };
        view.check(check::SECRET_IS_CURRENT, is_current, true, is_current, invalid)?;
        // The shards of a peer that is dead already are on their way.
        let wait_ms = keep_for_ms.filter(|wait_ms| *wait_ms > 0 && before.health != Health::Dead);
        let recovery = Recovery {
            has_crashed: keep_for_ms.is_some(),
            keep_until_ms: wait_ms.map(|wait_ms| view.stamp.mesh_time_ms + wait_ms),
            ..before.recovery()
        };
        let after = Peer {
            health: Health::Dead,
            health_since_ms: view.stamp.mesh_time_ms,
            joined: Some(Arc::new(JoinedProcess {
                secret_hash: None,
                recovery,
                ..joined?.clone()
            })),
            ..before.clone()
        };
        Ok(Effects::default()
            .put(Record::Peer(after.into()))
            .event(Event::PeerLeft(self.id.clone())))
    }
}
