//! Queries about the request rules of peers. `handlers/request_rules.rs` gives the argument for safety.

use statemachine_rules::requests::Rules;

use super::MeshState;
use crate::record::{Health, Namespace, Peer};

impl MeshState {
    /// Returns the peers that have reported rules for a namespace and are not dead, with those rules, in order of id.
    ///
    /// Selectors and labels do not narrow them, because those can change at any time.
    pub fn live_peers_with_rules<'a>(
        &'a self,
        namespace: &'a Namespace,
    ) -> impl Iterator<Item = (&'a Peer, &'a Rules)> {
        self.peers_of(namespace.service_name()).filter_map(|peer| {
            let reported = peer.requests()?;
            let is_included = reported.namespace == namespace.id && peer.health != Health::Dead;
            is_included.then_some((peer, &reported.rules))
        })
    }

    /// Returns true if the peer is dead, and its process may find keys by rules that its namespace no longer has.
    /// Such a process must not serve again.
    pub(crate) fn has_outdated_keys(&self, peer: &Peer) -> bool {
        // Every heartbeat comes through here, and a live peer needs no lookup.
        if peer.health != Health::Dead {
            return false;
        }
        let Some((joined, reported)) = peer.joined.as_ref().zip(peer.requests()) else {
            return false;
        };
        let Some(namespace) = self.namespace(&reported.namespace) else {
            return false;
        };
        let own = &reported.rules.keys;
        let declared = &namespace.requests.rules.keys;
        if own.is_empty() {
            return false;
        }

        let may_have_former_keys = joined.revision < namespace.requests.keys_replaced;
        // The process may have taken key rules from a deleted namespace of this name.
        let is_older_than_namespace = joined.revision < namespace.meta.created.revision;
        may_have_former_keys || (!declared.is_empty() && (is_older_than_namespace || !declared.starts_with(own)))
    }
}
