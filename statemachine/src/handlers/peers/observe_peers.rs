//! `peers.observe`: health transitions that the leader derives from heartbeats.

use crate::{
    Effects, Event, Handler, ObservePeers, Record, Rejection, View,
    record::{Health, Kind, Peer, PeerRules},
};

/// Maximum number of peers per batch.
pub const OBSERVED_MAX: usize = 500;

impl Handler for ObservePeers {
    fn action(&self) -> &'static str {
        "peers.observe"
    }

    fn target(&self) -> Option<(Kind, String)> {
        None
    }

    fn validate(&self, view: &View<'_>) -> Result<Effects, Rejection> {
        if self.seen.len() > OBSERVED_MAX {
            let why = format!("{} peers are over the limit of {OBSERVED_MAX}", self.seen.len());
            return Err(Rejection::invalid("seen", why));
        }
        let mut effects = Effects::default();
        let mut returned: Vec<&PeerRules> = Vec::new();
        for (id, from, to) in &self.seen {
            let Some(before) = view.mesh.peer(id).filter(|peer| peer.health == *from && from != to) else {
                continue;
            };
            if *to == Health::Alive && before.joined.as_ref().is_some_and(|joined| !joined.may_serve()) {
                continue;
            }
            // Its heartbeats may have arrived just before the key rules changed.
            if view.mesh.has_outdated_keys(before) {
                continue;
            }
            // The state still shows the peers that return earlier in this batch as dead.
            if *from == Health::Dead
                && let Some(own) = before.requests()
            {
                if returned.iter().any(|other| view.mesh.are_keys_in_conflict(own, other)) {
                    continue;
                }
                returned.push(own);
            }

            let after = Peer {
                health: *to,
                health_since_ms: view.stamp.mesh_time_ms,
                ..before.clone()
            };
            effects = effects.put(Record::Peer(after.into())).event(Event::PeerObserved {
                peer: id.clone(),
                health: *to,
            });
        }
        Ok(effects)
    }
}
