//! Doubts about a time without a leader. Only an owner knows if it served then, and it may not live to report that.

use std::collections::{BTreeMap, BTreeSet};

use crate::{
    MeshState, NamespaceId, PeerId,
    presence::Reports,
    record::{Cause, Health, Observation},
};

/// A namespace's doubts wait until only this many are left, so that they displace no other observation.
const OWNERS_MAX: usize = 16;

/// One time without a leader.
#[derive(Debug)]
pub(super) struct Unwatched {
    since_ms: u64,
    pub until_ms: u64,
    /// The owners of that time.
    owners: BTreeMap<NamespaceId, BTreeSet<PeerId>>,
    /// The owners whose process of that time has sent a heartbeat since.
    survivors: BTreeSet<PeerId>,
}

impl Unwatched {
    pub fn new(mesh: &MeshState, since_ms: u64, until_ms: u64) -> Self {
        let mut owners = BTreeMap::<_, BTreeSet<_>>::new();
        for peer in mesh.peers_after(None) {
            if peer.health == Health::Alive || (peer.joined.is_some() && peer.meta.changed_wall_ms > since_ms) {
                for namespace in mesh.owned_namespaces(&peer.id) {
                    owners.entry(namespace.id.clone()).or_default().insert(peer.id.clone());
                }
            }
        }
        Self {
            since_ms,
            until_ms,
            owners,
            survivors: BTreeSet::new(),
        }
    }

    /// Returns a doubt for each owner without a heartbeat since the mesh time `resumed_ms`. An empty one withdraws it.
    pub fn doubts(&mut self, mesh: &MeshState, reports: &Reports, resumed_ms: u64) -> Vec<(NamespaceId, Observation)> {
        let has_survived = |id: &&PeerId| {
            let joined = mesh.peer(id).and_then(|peer| peer.joined.as_ref());
            joined.is_none_or(|joined| joined.at.wall_ms <= self.since_ms)
                && reports.get(*id).is_some_and(|state| state.last_ms >= resumed_ms)
        };
        let mut doubts = Vec::new();
        for (namespace, owners) in &mut self.owners {
            self.survivors.extend(owners.iter().filter(has_survived).cloned());
            if owners.len() > OWNERS_MAX {
                owners.retain(|id| !self.survivors.contains(id));
            }
            for id in owners.iter().filter(|_| owners.len() <= OWNERS_MAX) {
                let doubt = Observation {
                    owner: Some(id.clone()),
                    until_ms: Some(if self.survivors.contains(id) {
                        self.since_ms
                    } else {
                        self.until_ms
                    }),
                    is_certain: false,
                    note: "it was not heard after a time without a leader".to_owned(),
                    ..Observation::new(Cause::OwnerSilent, self.since_ms)
                };
                doubts.push((namespace.clone(), doubt));
            }
        }
        doubts
    }
}
