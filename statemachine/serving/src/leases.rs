//! The proofs that the leader has without any report: the leases that it refuses, and those that have run out.
//!
//! Only the owner of an exclusive shard needs a lease to keep serving. Under affinity, an owner needs one only to start
//! a shard, and it reports that wait itself.

use statemachine::{
    MeshState, PeerId,
    record::{Cause, Health, Namespace, Observation, Ownership, Peer},
};

use crate::{
    entries::{Entries, of_owner},
    pass::Input,
};

pub(crate) fn needs_lease(namespace: &Namespace) -> bool {
    namespace.ownership == Ownership::Exclusive
}

fn wants_lease(peer: &Peer) -> bool {
    matches!(peer.health, Health::Alive | Health::Suspect) || peer.is_starting()
}

/// Returns true if a namespace has a peer that serves only with a lease.
fn depends_on_leases(mesh: &MeshState, namespace: &Namespace) -> bool {
    needs_lease(namespace) && mesh.uses_heartbeats() && mesh.peers_allowed_in(namespace).any(wants_lease)
}

/// Returns true while a pause of leases keeps the shards of a namespace from starting.
pub(crate) fn is_paused(input: &Input<'_>, namespace: &Namespace) -> bool {
    input.leases.of_name(namespace.service_name()).is_paused() && depends_on_leases(input.mesh, namespace)
}

/// Adds the proof that silent owners have no lease any more.
pub(crate) fn read_expired(input: &Input<'_>, entries: &mut Entries) {
    for owner in input.expired {
        for namespace in input.mesh.owned_namespaces(owner).filter(|one| needs_lease(one)) {
            let entry = Observation::new(Cause::OwnerSilent, input.now.wall_ms);
            entries.add(namespace, of_owner(owner, entry));
        }
    }
}

/// Adds the observations that apply to a namespace as a whole.
pub(crate) fn read_namespace(input: &Input<'_>, namespace: &Namespace, entries: &mut Entries) {
    let mesh = input.mesh;
    let now_ms = input.now.wall_ms;
    let service = namespace.service_name();
    if let Some(stopped_ms) = mesh.stopped_wall_ms(service) {
        entries.add(namespace, Observation::new(Cause::ServiceStopped, stopped_ms));
    }
    if input.ahead.blocks(&service.parse().ok()) {
        entries.add(namespace, Observation::new(Cause::RolledBack, now_ms));
    }

    if is_paused(input, namespace) {
        for (owner, is_certain) in paused_owners(input, namespace) {
            let entry = Observation {
                owner: owner.cloned(),
                is_certain,
                ..Observation::new(Cause::LeasesPaused, now_ms)
            };
            entries.add(namespace, entry);
        }
    }
    // Owners report their lost leases too, but only if they survive.
    if let Some(since_ms) = input.interruption.and_then(|one| one.leases_ended_ms)
        && depends_on_leases(mesh, namespace)
    {
        let entry = Observation {
            until_ms: Some(now_ms),
            ..Observation::new(Cause::ControlPlaneDown, since_ms)
        };
        entries.add(namespace, entry);
    }
}

/// Returns each owner that the pause keeps from serving, or `None` for all of them.
///
/// The flag is false while a lease of the lost history may run on. An owner with a keeping lease is left out, because
/// it reports its unstarted shards itself.
fn paused_owners<'a>(input: &Input<'a>, namespace: &'a Namespace) -> Vec<(Option<&'a PeerId>, bool)> {
    let mesh = input.mesh;
    let peers = Vec::from_iter(mesh.peers_allowed_in(namespace).filter(|peer| wants_lease(peer)));

    // One entry stands for all owners while none is known to have a lease.
    if peers.iter().all(|peer| lease_epoch(input, peer).unwrap_or(0) == 0) {
        // The shards of a suspect owner stay uncertain either way.
        let unsuspected = peers.iter().filter(|peer| peer.health != Health::Suspect);
        let are_heard = unsuspected.map(|peer| lease_epoch(input, peer).is_some()).min();
        return vec![(None, are_heard == Some(true))];
    }

    peers
        .into_iter()
        .filter(|peer| lease_epoch(input, peer) != Some(mesh.epoch().0) && mesh.owned_count(&peer.id) > 0)
        .map(|peer| (Some(&peer.id), lease_epoch(input, peer) == Some(0)))
        .collect()
}

/// Returns the epoch of a peer's lease, 0 if it has none, or `None` if the leader has not heard it.
fn lease_epoch(input: &Input<'_>, peer: &Peer) -> Option<u64> {
    match peer.health {
        Health::Alive => input.reports.get(&peer.id).map(|state| state.report.lease_epoch),
        Health::Suspect => None,
        Health::Unknown | Health::Dead => Some(0),
    }
}
