//! Queries about the request rules of peers. `handlers/request_rules.rs` gives the argument for safety.

use statemachine_rules::requests::Rules;

use super::MeshState;
use crate::{
    PeerId,
    record::{Health, Namespace, Peer, PeerRules},
};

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

    /// Returns the live peers that a process with the name `id` and the rules `own` must not run beside.
    ///
    /// The present holder of that name is left out, because the process can only replace it.
    pub(crate) fn live_peers_with_other_keys<'a>(
        &'a self,
        id: &'a PeerId,
        own: &'a PeerRules,
    ) -> impl Iterator<Item = (&'a Peer, &'a Rules)> {
        let namespace = self.namespace_ruled_by_peers(own);
        let peers = namespace.into_iter().flat_map(|one| self.live_peers_with_rules(one));
        peers.filter(move |(peer, rules)| peer.id != *id && rules.finds_other_keys_than(&own.rules))
    }

    /// Returns true if two processes with these rules must not be live at the same time.
    pub(crate) fn are_keys_in_conflict(&self, one: &PeerRules, other: &PeerRules) -> bool {
        one.namespace == other.namespace
            && one.rules.finds_other_keys_than(&other.rules)
            && self.namespace_ruled_by_peers(one).is_some()
    }

    /// Returns a process's namespace, if the key rules of its live peers take the place of declared ones.
    fn namespace_ruled_by_peers(&self, own: &PeerRules) -> Option<&Namespace> {
        let namespace = self.namespace(&own.namespace)?;
        (self.feature_level() >= 7 && namespace.requests.rules.keys.is_empty()).then_some(namespace)
    }

    /// Returns true if the peer is dead, and its process may find keys by other rules than its namespace or a live peer has now.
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
        if self.live_peers_with_other_keys(&peer.id, reported).next().is_some() {
            return true;
        }

        let may_have_former_keys = joined.revision < namespace.requests.keys_replaced;
        // The process may have taken key rules from a deleted namespace of this name.
        let is_older_than_namespace = joined.revision < namespace.meta.created.revision;
        may_have_former_keys || (!declared.is_empty() && (is_older_than_namespace || !declared.starts_with(own)))
    }
}
