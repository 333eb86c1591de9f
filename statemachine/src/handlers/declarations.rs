//! `namespaces.create` and `namespaces.set_policy` with request rules or a lease.

use std::sync::Arc;

use statemachine_rules::LEASE_MIN_MS;

use super::feature_level_of_rules;
use super::namespaces::{approvers_of_policy, put_if_changed, with_policy};
use crate::{
    CreateElasticNamespace, CreateNamespaceWithRules, Effects, Handler, MeshState, Record, Rejection, Rule,
    SetNamespaceRules, View, check,
    handlers::{elastic::require_elastic, require_namespace},
    presence::Terms,
    protection,
    record::{Approvers, DeclaredLease, Elastic, Kind, Namespace},
};

impl Handler for CreateNamespaceWithRules {
    fn action(&self) -> &'static str {
        self.create.action()
    }

    fn target(&self) -> Option<(Kind, String)> {
        self.create.target()
    }

    fn min_feature_level(&self) -> u32 {
        feature_level_of_rules(&self.requests.rules)
    }

    fn rules(&self) -> &'static [&'static Rule] {
        &[
            check::FIELDS_VALID,
            check::RECORD_ABSENT,
            check::NAMESPACES_BELOW_LIMIT,
            check::SHARDS_BELOW_LIMIT,
            check::OPERATIONS_BELOW_LIMIT,
            check::KEY_RULES_UNUSED,
            check::KEY_RULES_KNOWN,
        ]
    }

    fn also_counts_as(&self, mesh: &MeshState) -> Vec<&'static str> {
        let (Some(service), Some(lease_ms)) = (&self.create.service, self.lease_ms) else {
            return Vec::new();
        };
        actions_of_lease(mesh, mesh.namespaces_of_service(service.as_str()), lease_ms)
    }

    fn validate(&self, view: &View<'_>) -> Result<Effects, Rejection> {
        let create = self.create.clone();
        let mut effects = match self.elastic {
            Some(elastic) => CreateElasticNamespace { create, elastic }.validate(view)?,
            None => create.validate(view)?,
        };

        // The service may already run, for its other namespaces or for a deleted one of this name.
        for record in &mut effects.puts {
            if let Record::Namespace(namespace) = record {
                let namespace = Arc::make_mut(namespace);
                declare_lease(view, namespace, self.lease_ms)?;
                namespace.requests = self.requests.declare(view, namespace, view.position.revision)?;
            }
        }
        Ok(effects)
    }
}

impl Handler for SetNamespaceRules {
    fn action(&self) -> &'static str {
        "namespaces.set_policy"
    }

    fn target(&self) -> Option<(Kind, String)> {
        Some((Kind::Namespace, self.id.to_string()))
    }

    fn min_feature_level(&self) -> u32 {
        let change = self.requests.as_ref();
        change.map_or(6, |change| feature_level_of_rules(&change.rules))
    }

    fn rules(&self) -> &'static [&'static Rule] {
        &[
            check::NAMESPACE_EXISTS,
            check::FIELDS_VALID,
            check::KEY_RULES_UNUSED,
            check::KEY_RULES_KNOWN,
        ]
    }

    fn also_counts_as(&self, mesh: &MeshState) -> Vec<&'static str> {
        let lease_ms = match self.lease_ms {
            None => return Vec::new(),
            Some(0) => mesh.settings().presence_lease_ms,
            Some(lease_ms) => lease_ms,
        };
        actions_of_lease(mesh, mesh.namespace(&self.id).into_iter(), lease_ms)
    }

    fn approvers(&self, mesh: &MeshState) -> Approvers {
        let of_actions = protection::strictest_approvers(mesh, self.action(), &self.also_counts_as(mesh));
        of_actions.max(approvers_of_policy(mesh, &self.id, self.rebalance.as_ref()))
    }

    fn validate(&self, view: &View<'_>) -> Result<Effects, Rejection> {
        let (before, elastic) = match self.readers_max {
            Some(readers_max) => {
                let (before, elastic) = require_elastic(view, &self.id)?;
                (before, Some(Elastic { readers_max, ..elastic }))
            }
            None => (require_namespace(view, &self.id)?, None),
        };

        let mut after = with_policy(view, before, self.policy, self.rebalance.as_ref(), elastic)?;
        if let Some(lease_ms) = self.lease_ms {
            declare_lease(view, &mut after, (lease_ms > 0).then_some(lease_ms))?;
        }
        if let Some(requests) = &self.requests {
            after.requests = requests.declare(view, before, before.meta.created.revision)?;
        } else {
            view.record_passed_check(check::KEY_RULES_UNUSED, 0, 0);
            view.record_passed_check(check::KEY_RULES_KNOWN, 0, 0);
        }
        Ok(put_if_changed(view, before, after))
    }
}

/// Returns the actions that a new lease for the peers of these namespaces counts as.
/// A shorter one is protected like a shorter `presence.lease`: a silent peer loses its shards sooner.
fn actions_of_lease<'a>(
    mesh: &MeshState,
    namespaces: impl Iterator<Item = &'a Namespace>,
    lease_ms: u64,
) -> Vec<&'static str> {
    let present_ms = namespaces.map(|namespace| mesh.lease_ms_of(namespace)).min();
    if present_ms > Some(lease_ms) {
        vec!["peers.drain_forced"]
    } else {
        Vec::new()
    }
}

/// Gives a namespace its own lease, or none.
fn declare_lease(view: &View<'_>, namespace: &mut Namespace, lease_ms: Option<u64>) -> Result<(), Rejection> {
    if lease_ms == namespace.lease_ms() {
        return Ok(());
    }
    if let Err(rejection) = check_lease(namespace, lease_ms) {
        return view.check_result(check::FIELDS_VALID, Err(rejection));
    }

    namespace.lease = Some(DeclaredLease {
        lease_ms,
        changed: view.position.revision,
    });
    Ok(())
}

fn check_lease(namespace: &Namespace, lease_ms: Option<u64>) -> Result<(), Rejection> {
    // Registered peers can hold the shards of every namespace without a service, and have one lease for all of them.
    if namespace.service.is_none() {
        let why = "only a namespace with a service can declare one; the others follow `presence.lease`";
        return Err(Rejection::invalid("lease", why));
    }
    if lease_ms.is_some_and(|lease_ms| !(LEASE_MIN_MS..=Terms::lease_max_ms()).contains(&lease_ms)) {
        return Err(Rejection::invalid("lease", "must be from 1s to 60s"));
    }
    Ok(())
}
