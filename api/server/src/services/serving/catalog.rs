//! Groups the survey of shards, the peers and their reports by service.

use std::{collections::BTreeMap, ops::Range, sync::Arc};

use proto::v1::service::Peers;
use serving::{Cause, Group, Judge, Live, Outage, Survey, Traffic};
use statemachine::{
    MeshState,
    record::{Health, Namespace, NamespacePhase},
};

/// The services at one moment. A service exists while it has a namespace.
pub(super) struct Catalog<'a> {
    pub(super) mesh: &'a MeshState,
    pub(super) namespaces: BTreeMap<&'a str, Vec<&'a Namespace>>,
    pub(super) survey: Arc<Survey>,
    /// Absent unless this node leads.
    pub(super) live: Option<Arc<Live>>,
}

impl<'a> Catalog<'a> {
    pub(super) fn new(mesh: &'a MeshState, survey: Arc<Survey>, live: Option<Arc<Live>>) -> Self {
        let mut namespaces = BTreeMap::<_, Vec<&Namespace>>::new();
        for namespace in mesh
            .namespaces_after(None)
            .filter(|one| one.phase != NamespacePhase::Deleting)
        {
            namespaces.entry(namespace.service_name()).or_default().push(namespace);
        }
        Self {
            mesh,
            namespaces,
            survey,
            live,
        }
    }

    pub(super) fn names(&self) -> impl Iterator<Item = &'a str> {
        self.namespaces.keys().copied()
    }

    /// Returns the shards of a namespace that are not known to be served, by cause.
    pub(super) fn groups(&self, namespace: &Namespace) -> &[Group] {
        self.survey
            .namespaces
            .get(&namespace.id)
            .map_or(&[], |coverage| &coverage.groups)
    }

    /// Returns the share of a namespace's key hashes without an outage that `counts`.
    pub(super) fn served_in(&self, namespace: &Namespace, counts: impl Fn(&Outage) -> bool) -> f64 {
        let coverage = self.survey.namespaces.get(&namespace.id);
        coverage.map_or(1.0, |coverage| f64::from(coverage.served_ppm(counts)) / 1e6)
    }

    /// Returns the mean share of the service's namespaces, except for those that are wholly disabled.
    pub(super) fn served(&self, service: &str, counts: impl Fn(&Outage) -> bool) -> f64 {
        let is_all_disabled = |group: &Group| group.outage.cause == Cause::Disabled && group.width == 1 << 64;
        let namespaces = self.namespaces.get(service).into_iter().flatten();
        let (sum, count) = namespaces
            .filter(|one| !self.groups(one).iter().any(is_all_disabled))
            .fold((0.0, 0_u32), |(sum, count), one| {
                (sum + self.served_in(one, &counts), count + 1)
            });
        sum / f64::from(count.max(1))
    }

    /// Returns the last time in which a service lost its leases with the control plane, and the share that needed none.
    pub(super) fn time_without_leases(&self, service: &str) -> Option<(Range<u64>, f64)> {
        let judge = Judge::new(self.mesh, self.live.as_deref(), self.survey.at_ms);
        let namespaces = self.namespaces.get(service)?;
        let observed = namespaces.iter().filter_map(|one| judge.observations(&one.id));
        let times = Vec::from_iter(observed.filter_map(|observed| {
            let lost = observed.entries.iter();
            let lost = lost.filter(|entry| entry.cause == Cause::ControlPlaneDown && entry.is_certain);
            lost.filter_map(|entry| Some(entry.since_ms..entry.until_ms?))
                .min_by_key(|time| time.end)
        }));
        Some((
            times.first()?.clone(),
            1.0 - times.len() as f64 / namespaces.len() as f64,
        ))
    }

    pub(super) fn traffic(&self, service: &str) -> Option<&Traffic> {
        self.live.as_ref()?.traffic.get(service)
    }

    /// Returns `None` unless the service's peers run a process for each key.
    pub(super) fn awake_keys(&self, service: &str) -> Option<u64> {
        Some(self.live.as_ref()?.key_processes.get(service)?.awake)
    }

    pub(super) fn peers(&self, service: &str) -> Peers {
        let mut peers = Peers::default();
        for peer in self.mesh.peers_of(service) {
            *match peer.health {
                Health::Unknown => &mut peers.starting,
                Health::Alive => &mut peers.alive,
                Health::Suspect => &mut peers.suspect,
                Health::Dead if peer.is_stopped() => &mut peers.stopped,
                Health::Dead => &mut peers.dead,
            } += 1;
        }
        peers
    }
}
