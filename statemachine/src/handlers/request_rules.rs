//! Decides whether a namespace may declare other request rules.
//!
//! Two processes find the same key in a request, or one of them finds none, if one's key rules begin with the other's.
//! So no key gets two owners while the rules of every live process are a prefix of the declared ones. That holds because:
//!
//! - A join is refused unless its rules are such a prefix.
//! - A running process only ever takes the declared rules, and appending to them keeps every prefix.
//! - The first declaration is checked against the rules that the live processes have reported.
//! - Any other change is refused while a process lives. It may have taken the declared rules since its join.
//! - A dead process that would break this loses its secret, and is never alive again: see `MeshState::has_outdated_keys`.
//!
//! If the namespace declares no key rules, each process keeps those that it has reported. From feature level 7, those of
//! any two live processes agree, because a process becomes live in only two ways, and both compare it with all live ones:
//! its join, and its return from the dead in `ObservePeers`.
//!
//! The mesh cannot check a process that has reported no key rules. The requester vouches for it with a confirmation.

use crate::{
    MeshState, Rejection, Revision, RulesChange, View, check,
    handlers::check_rules_size,
    record::{DeclaredRules, Health, Namespace, Peer},
    state::PeerFilter,
};

impl RulesChange {
    /// Returns the namespace's rules after this change, if that is safe. `created` is the revision of its creation.
    pub(super) fn declare(
        &self,
        view: &View<'_>,
        namespace: &Namespace,
        created: Revision,
    ) -> Result<DeclaredRules, Rejection> {
        check_rules_size(&self.rules)?;
        let present = &namespace.requests.rules.keys;
        let mut declared = DeclaredRules {
            rules: self.rules.clone(),
            keys_replaced: namespace.requests.keys_replaced,
        };

        // The first declaration is no append, because each process has had its own rules until now.
        let is_append = !present.is_empty() && self.rules.keys.starts_with(present);
        if is_append || self.rules.keys == *present {
            view.record_passed_check(check::KEY_RULES_UNUSED, 0, 0);
            view.record_passed_check(check::KEY_RULES_KNOWN, 0, 0);
            return Ok(declared);
        }

        view.check_result(check::KEY_RULES_UNUSED, self.check_reported_keys(view.mesh, namespace))?;
        view.check_result(
            check::KEY_RULES_KNOWN,
            self.check_unknown_keys(view.mesh, namespace, created),
        )?;
        if !present.is_empty() {
            declared.keys_replaced = view.position.revision;
        }
        Ok(declared)
    }

    /// Rejects the change if the new key rules do not begin with those that a live peer may use.
    fn check_reported_keys(&self, mesh: &MeshState, namespace: &Namespace) -> Result<(), Rejection> {
        let present = &namespace.requests.rules.keys;
        let mut conflicts = mesh.live_peers_with_rules(namespace).filter_map(|(peer, reported)| {
            let used = if present.is_empty() { &reported.keys } else { present };
            let is_conflict = !reported.keys.is_empty() && !self.rules.keys.starts_with(used);
            is_conflict.then_some((peer, used))
        });

        let Some((peer, keys)) = conflicts.next() else {
            return Ok(());
        };
        Err(Rejection::KeyRulesInUse {
            namespace: namespace.id.clone(),
            peer: peer.id.clone(),
            keys: keys.clone(),
            peers: 1 + conflicts.count() as u64,
        })
    }

    /// Rejects an unconfirmed change if the mesh does not know the key rules of a live peer that may serve the namespace.
    fn check_unknown_keys(&self, mesh: &MeshState, namespace: &Namespace, created: Revision) -> Result<(), Rejection> {
        if self.is_confirmed {
            return Ok(());
        }
        let filter = PeerFilter::new(mesh, namespace, &namespace.spec);
        let may_serve = |peer: &Peer| filter.matches(peer) || mesh.is_involved_in(&peer.id, &namespace.id);
        let mut unknown = mesh
            .peers_allowed_in(namespace)
            .filter(|peer| is_running(peer) && has_unknown_keys(peer, namespace, created) && may_serve(peer));

        let Some(peer) = unknown.next() else {
            return Ok(());
        };
        Err(Rejection::KeyRulesUnknown {
            namespace: namespace.id.clone(),
            peer: peer.id.clone(),
            peers: 1 + unknown.count() as u64,
        })
    }
}

/// Returns true if the peer has a process. A registered peer may never have had one.
fn is_running(peer: &Peer) -> bool {
    matches!(peer.health, Health::Alive | Health::Suspect) || peer.is_starting()
}

fn has_unknown_keys(peer: &Peer, namespace: &Namespace, created: Revision) -> bool {
    let Some((joined, reported)) = peer.joined.as_ref().zip(peer.requests()) else {
        return true;
    };
    // A process that is older than the namespace may have taken key rules from a deleted one of that name.
    reported.namespace != namespace.id || reported.rules.keys.is_empty() || joined.revision < created
}
