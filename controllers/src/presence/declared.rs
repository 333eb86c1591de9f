//! The leases of services whose namespaces declare their own. ADR 0044 gives the argument for safety.
//!
//! A service gets the shortest lease of its namespaces. The rules of `leases.rs` apply to each namespace's record as
//! they do to the settings: a longer lease waits for the passive clusters, and a lowered one is still waited for.

use std::collections::BTreeMap;

use raft::{Error, View};
use statemachine::{
    MeshState, Revision, ServiceId, is_planted,
    presence::{Lease, Leases, Terms},
    record::{Health, Kind, Namespace, NamespacePhase, Record},
};

use super::leases::{CHANGES_MAX, LeaseHistory, longest_since, shortest_from};

/// A lease that is longer than the granted one is checked again after this time, until it is too old to matter.
const RECHECK_MS: u64 = 1_000;

/// The leases that a namespace's name has had.
#[derive(Clone, Copy)]
struct NamespaceHistory<'a> {
    view: &'a View,
    id: &'a str,
    lease_ms: u64,
    last_change: Revision,
    /// The lease for the times at which the namespace declared none.
    usual_ms: u64,
    /// The lease for the times at which no namespace had the name.
    absent_ms: u64,
}

impl<'a> NamespaceHistory<'a> {
    /// Returns the history up to this version of the record. A name without a namespace has the usual lease.
    fn of(view: &'a View, namespace: &'a Namespace, usual_ms: u64) -> Self {
        Self {
            view,
            id: namespace.id.as_str(),
            lease_ms: namespace.lease_ms().unwrap_or(usual_ms),
            last_change: namespace.lease_since(),
            usual_ms,
            absent_ms: usual_ms,
        }
    }
}

impl LeaseHistory for NamespaceHistory<'_> {
    fn lease_ms(&self) -> u64 {
        self.lease_ms
    }

    fn last_change(&self) -> Option<Revision> {
        Some(self.last_change)
    }

    fn changes_before(&self, revision: Revision) -> Result<Vec<Revision>, Error> {
        self.view
            .changes_before(Kind::Namespace, self.id, revision, CHANGES_MAX)
    }

    fn oldest(&self) -> Revision {
        self.view.oldest()
    }

    fn time_ms(&self, revision: Revision) -> Result<Option<u64>, Error> {
        self.view.time_ms(revision)
    }

    fn lease_ms_at(&self, revision: Revision) -> Result<Option<u64>, Error> {
        match self.view.record_at(Kind::Namespace, self.id, revision) {
            Ok(Some(Record::Namespace(namespace))) => Ok(Some(namespace.lease_ms().unwrap_or(self.usual_ms))),
            Ok(_) => Ok(Some(self.absent_ms)),
            Err(Error::Compacted { .. }) => Ok(None),
            Err(error) => Err(error),
        }
    }
}

/// Returns all namespaces of each service of which one namespace declares a lease, or has done so before.
pub(super) fn declaring_services(mesh: &MeshState) -> BTreeMap<&ServiceId, Vec<&Namespace>> {
    let declaring = mesh
        .namespaces_after(None)
        .filter(|namespace| namespace.lease.is_some());
    let services = declaring.filter_map(|namespace| namespace.service.as_ref());
    let mut by_name: BTreeMap<&str, (&ServiceId, Vec<&Namespace>)> = services
        .map(|service| (service.as_str(), (service, Vec::new())))
        .collect();

    for namespace in mesh.namespaces_after(None) {
        if let Some((_, namespaces)) = by_name.get_mut(namespace.service_name()) {
            namespaces.push(namespace);
        }
    }
    by_name.into_values().collect()
}

/// Everything that a service's lease depends on, except the passing of time.
#[derive(Debug, PartialEq, Eq)]
struct Inputs {
    usual: Lease,
    /// The revision that every passive cluster has, if history is held for one.
    replicated: Option<Revision>,
    /// The revision of each namespace's last change.
    changes: Vec<Revision>,
}

#[derive(Debug)]
struct Cached {
    inputs: Inputs,
    valid_until_ms: u64,
    lease: Lease,
}

/// Cache of the declared leases.
#[derive(Debug, Default)]
pub(super) struct DeclaredLeases(BTreeMap<ServiceId, Cached>);

impl DeclaredLeases {
    /// Returns the leases of all services, without their pauses.
    ///
    /// # Errors
    /// History could not be read.
    pub fn update(&mut self, view: &View, usual: Lease, now_ms: u64) -> Result<Leases, Error> {
        let mesh = &view.state().mesh;
        let replicated = mesh.oldest_hold(now_ms).map(|(revision, _)| revision);
        let mut earlier = std::mem::take(&mut self.0);
        let mut leases = Leases::uniform(usual);

        for (service, namespaces) in declaring_services(mesh) {
            let inputs = Inputs {
                usual,
                replicated,
                changes: namespaces.iter().map(|one| one.meta.changed.revision).collect(),
            };
            let cached = match earlier.remove(service) {
                Some(cached) if cached.inputs == inputs && now_ms < cached.valid_until_ms => cached,
                Some(_) | None => compute(view, service, &namespaces, inputs, now_ms)?,
            };
            leases.declared.insert(service.clone(), cached.lease);
            self.0.insert(service.clone(), cached);
        }
        Ok(leases)
    }
}

fn compute(
    view: &View,
    service: &ServiceId,
    namespaces: &[&Namespace],
    inputs: Inputs,
    now_ms: u64,
) -> Result<Cached, Error> {
    let granted_ms = grantable_ms(view, namespaces, &inputs)?;
    let longest_ms = longest_ms(view, service, namespaces, inputs.usual, now_ms)?;
    Ok(Cached {
        inputs,
        valid_until_ms: if longest_ms > granted_ms {
            now_ms + RECHECK_MS
        } else {
            u64::MAX
        },
        lease: Lease {
            longest_ms: longest_ms.max(granted_ms),
            ..Lease::new(granted_ms)
        },
    })
}

/// Returns the lease to grant: the shortest that a passive cluster may know for any of the service's namespaces.
fn grantable_ms(view: &View, namespaces: &[&Namespace], inputs: &Inputs) -> Result<u64, Error> {
    let usual_ms = inputs.usual.granted_ms;
    // Once the last namespace is gone, no record tells of a longer lease. So its deletion outlasts those leases.
    let is_ending = namespaces.iter().all(|one| one.phase == NamespacePhase::Deleting);
    let mut shortest_ms = if is_ending { usual_ms } else { u64::MAX };

    for namespace in namespaces {
        let history = NamespaceHistory::of(view, namespace, usual_ms);
        let own_ms = match inputs.replicated {
            Some(replicated) if !is_planted("unreplicated-lease") => shortest_from(&history, replicated)?,
            Some(_) | None => history.lease_ms,
        };
        shortest_ms = shortest_ms.min(own_ms);
    }
    Ok(shortest_ms)
}

/// Returns the longest lease that a peer of the service may still hold.
///
/// Each namespace limits all leases that were granted since its creation. A peer that is older may hold a longer one.
fn longest_ms(
    view: &View,
    service: &ServiceId,
    namespaces: &[&Namespace],
    usual: Lease,
    now_ms: u64,
) -> Result<u64, Error> {
    let mesh = &view.state().mesh;
    let since_ms = now_ms.saturating_sub(Terms::of(mesh.settings()).lookback_ms());
    let living = mesh
        .peers_of(service.as_str())
        .filter(|peer| peer.health != Health::Dead);
    let first_join = living.filter_map(|peer| Some(peer.joined.as_ref()?.revision)).min();

    let mut limit_ms = u64::MAX;
    let mut longest_of_any_ms = usual.longest_ms;
    for namespace in namespaces {
        let history = NamespaceHistory {
            absent_ms: 0,
            ..NamespaceHistory::of(view, namespace, usual.longest_ms)
        };
        let own_ms = if is_planted("forgotten-declared-lease") {
            history.lease_ms
        } else {
            longest_since(&history, since_ms, Terms::lease_max_ms())?
        };
        longest_of_any_ms = longest_of_any_ms.max(own_ms);

        let created = namespace.meta.created.revision;
        let is_recent = view.time_ms(created)?.is_some_and(|created_ms| created_ms >= since_ms);
        if !is_recent || first_join.is_none_or(|joined| joined > created) {
            limit_ms = limit_ms.min(own_ms);
        }
    }
    Ok(limit_ms.min(longest_of_any_ms))
}

/// Returns the longest lease that a history may have granted on a namespace's shards, if it was cut off before `first`.
/// `terms` are those of that revision, and `at_ms` is its mesh time. Returns `None` if the namespace is younger.
///
/// # Errors
/// History could not be read.
pub(super) fn longest_at_cut(
    view: &View,
    namespace: &Namespace,
    first: Revision,
    terms: Terms,
    at_ms: u64,
) -> Result<Option<u64>, Error> {
    if namespace.meta.created.revision > first {
        return Ok(None);
    }
    let Some(Record::Namespace(at_cut)) = view.record_at(Kind::Namespace, namespace.id.as_str(), first)? else {
        return Ok(None);
    };
    let history = NamespaceHistory::of(view, &at_cut, terms.lease_ms);
    let since_ms = at_ms.saturating_sub(terms.lookback_ms());
    longest_since(&history, since_ms, Terms::lease_max_ms()).map(Some)
}

/// Returns true if a new namespace may get its shards. Its name must not pass between two services with different pauses
/// while a lease of a lost history can run.
///
/// # Errors
/// History could not be read.
pub(crate) fn may_get_shards(view: &View, namespace: &Namespace, leases: &Leases, now_ms: u64) -> Result<bool, Error> {
    // The lost history may have had a namespace of this name, in a service whose pause is longer.
    if leases.is_any_paused() && !leases.declared.is_empty() && !is_planted("creation-in-pause") {
        return Ok(false);
    }
    let Some((replicated, _)) = view.state().mesh.oldest_hold(now_ms) else {
        return Ok(true);
    };

    // A passive cluster may know an earlier namespace of this name. After a promotion it would wait only for that lease.
    let predecessors = NamespaceHistory {
        lease_ms: u64::MAX,
        last_change: namespace.meta.created.revision,
        absent_ms: u64::MAX,
        ..NamespaceHistory::of(view, namespace, leases.usual.longest_ms)
    };
    let own_ms = leases.of_name(namespace.service_name()).longest_ms;
    Ok(own_ms <= shortest_from(&predecessors, replicated)? || is_planted("reused-name"))
}
