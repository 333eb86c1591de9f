//! The owners that the pause of leases keeps from serving. One with a keeping lease reports its unstarted shards itself.

use super::pass::Input;
use crate::{
    PeerId,
    record::{Health, Namespace, Peer},
};

pub(super) fn wants_lease(peer: &Peer) -> bool {
    matches!(peer.health, Health::Alive | Health::Suspect) || peer.is_starting()
}

/// Returns each owner without a keeping lease, or `None` for all. The flag is false while an earlier lease may run on.
pub(super) fn paused_owners<'a>(input: &Input<'a>, namespace: &'a Namespace) -> Vec<(Option<&'a PeerId>, bool)> {
    let mesh = input.mesh;
    let lease_epoch = |peer: &Peer| match peer.health {
        Health::Alive => input.reports.get(&peer.id).map(|state| state.report.lease_epoch),
        Health::Suspect => None,
        Health::Unknown | Health::Dead => Some(0),
    };
    let peers = || mesh.peers_allowed_in(namespace).filter(|peer| wants_lease(peer));
    if peers().all(|peer| lease_epoch(peer).is_none_or(|epoch| epoch == 0)) {
        // The shards of a suspect owner stay uncertain either way.
        let unsuspected = peers().filter(|peer| peer.health != Health::Suspect);
        let are_heard = unsuspected.map(|peer| lease_epoch(peer).is_some()).min();
        return vec![(None, are_heard == Some(true))];
    }
    peers()
        .filter(|peer| lease_epoch(peer) != Some(mesh.epoch().0) && mesh.owned_count(&peer.id) > 0)
        .map(|peer| (Some(&peer.id), lease_epoch(peer) == Some(0)))
        .collect()
}
