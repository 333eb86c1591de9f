//! `namespaces.create`, `namespaces.set_policy`, `namespaces.delete`

mod keys;
mod observe_serving;
mod reshape_namespace;
pub(super) mod shape_namespace;
mod store;

use super::{
    check_operations_limit, check_quota, check_shards_limit, drains::drain_peer::prune_operations, require_namespace,
};
use crate::{
    CreateNamespace, DeleteNamespace, Effects, Event, Handler, MeshState, NamespaceId, OperationId, Record, Rejection,
    Rule, ServiceId, SetNamespacePolicy, View, check, protection,
    rebalance::policy::check_namespace,
    record::{
        Approvers, DeclaredRules, Elastic, Kind, Meta, Namespace, NamespacePhase, NamespacePolicy, Operation,
        OperationKind, OperationOptions, OperationState, Ownership, Phase, RebalancePolicy, ShardStatus, Step,
    },
};

impl Handler for CreateNamespace {
    fn action(&self) -> &'static str {
        "namespaces.create"
    }

    fn target(&self) -> Option<(Kind, String)> {
        Some((Kind::Namespace, self.id.to_string()))
    }

    fn rules(&self) -> &'static [&'static Rule] {
        &[
            check::FIELDS_VALID,
            check::RECORD_ABSENT,
            check::NAMESPACES_BELOW_LIMIT,
            check::SHARDS_BELOW_LIMIT,
            check::OPERATIONS_BELOW_LIMIT,
        ]
    }

    fn validate(&self, view: &View<'_>) -> Result<Effects, Rejection> {
        view.check_result(check::FIELDS_VALID, self.spec.check(view.mesh.feature_level()))?;
        self.create(view, RebalancePolicy::default(), None, Ownership::Exclusive, None)
    }
}

impl CreateNamespace {
    /// Creates the namespace. The caller has validated its fields.
    pub(super) fn create(
        &self,
        view: &View<'_>,
        rebalance: RebalancePolicy,
        service: Option<ServiceId>,
        ownership: Ownership,
        elastic: Option<Elastic>,
    ) -> Result<Effects, Rejection> {
        let taken = view.mesh.namespace(&self.id).map(|existing| Rejection::AlreadyExists {
            kind: "namespace".to_owned(),
            id: self.id.to_string(),
            current: existing.meta.etag(),
        });
        view.check_result(check::RECORD_ABSENT, taken.map_or(Ok(()), Err))?;
        let settings = view.mesh.settings();
        let (measured, limit) = (view.mesh.namespace_count(), settings.namespaces_max);
        check_quota(view, check::NAMESPACES_BELOW_LIMIT, "namespaces", measured, limit)?;
        let mut namespace = Namespace {
            id: self.id.clone(),
            spec: self.spec.clone(),
            phase: NamespacePhase::Creating,
            operation: None,
            target: None,
            ticket: view.origin.ticket.clone(),
            meta: Meta::default(),
            rebalance,
            service,
            ownership,
            elastic,
            requests: DeclaredRules::default(),
            lease: None,
            store: None,
        };
        let shards = namespace.first_shard_count();
        check_shards_limit(view, shards.into())?;
        let (effects, operation) = begin_operation(view, &self.id, &["make its shards"], shards)?;
        namespace.operation = Some(operation);
        Ok(effects
            .put(Record::Namespace(namespace.into()))
            .event(Event::NamespaceCreated(self.id.clone())))
    }
}

impl Handler for SetNamespacePolicy {
    fn action(&self) -> &'static str {
        "namespaces.set_policy"
    }

    fn target(&self) -> Option<(Kind, String)> {
        Some((Kind::Namespace, self.id.to_string()))
    }

    fn rules(&self) -> &'static [&'static Rule] {
        &[check::NAMESPACE_EXISTS, check::FIELDS_VALID]
    }

    fn validate(&self, view: &View<'_>) -> Result<Effects, Rejection> {
        set_policy(view, require_namespace(view, &self.id)?, Some(self.policy), None, None)
    }
}

/// Returns the approvers of a change of policy. Weakening the namespace's approval rule needs the approvers of that rule.
pub(super) fn approvers_of_policy(mesh: &MeshState, id: &NamespaceId, after: Option<&RebalancePolicy>) -> Approvers {
    let current = mesh.namespace(id).map(|namespace| namespace.rebalance.approvals);
    let weakened = current.filter(|current| after.is_some_and(|after| after.approvals < *current));
    protection::approvers(mesh, "namespaces.set_policy").max(weakened.unwrap_or(Approvers::None))
}

/// Replaces those parts of a namespace's policy that are given.
pub(super) fn set_policy(
    view: &View<'_>,
    before: &Namespace,
    policy: Option<NamespacePolicy>,
    rebalance: Option<&RebalancePolicy>,
    elastic: Option<Elastic>,
) -> Result<Effects, Rejection> {
    let after = with_policy(view, before, policy, rebalance, elastic)?;
    Ok(put_if_changed(view, before, after))
}

/// Returns the namespace with those parts of its policy that are given.
pub(super) fn with_policy(
    view: &View<'_>,
    before: &Namespace,
    policy: Option<NamespacePolicy>,
    rebalance: Option<&RebalancePolicy>,
    elastic: Option<Elastic>,
) -> Result<Namespace, Rejection> {
    let mut after = before.clone();
    after.spec.policy = policy.unwrap_or(before.spec.policy);
    after.elastic = elastic.or(before.elastic);
    let mut checked = after.check_spec(&after.spec, view.mesh.feature_level());
    if let Some(rebalance) = rebalance.filter(|rebalance| **rebalance != before.rebalance) {
        checked = checked.and_then(|()| check_namespace(view.mesh.settings(), rebalance, before.spec.replicas));
        after.rebalance = rebalance.clone();
    }
    view.check_result(check::FIELDS_VALID, checked)?;
    Ok(after)
}

/// Stores a changed namespace, with the ticket of the request.
pub(super) fn put_if_changed(view: &View<'_>, before: &Namespace, mut after: Namespace) -> Effects {
    if after == *before {
        return Effects::unchanged();
    }
    after.ticket = view.origin.ticket.clone();
    Effects::default()
        .put(Record::Namespace(after.into()))
        .event(Event::NamespaceChanged(before.id.clone()))
}

impl Handler for DeleteNamespace {
    fn action(&self) -> &'static str {
        if self.forced {
            "namespaces.delete_forced"
        } else {
            "namespaces.delete"
        }
    }

    fn target(&self) -> Option<(Kind, String)> {
        Some((Kind::Namespace, self.id.to_string()))
    }

    fn rules(&self) -> &'static [&'static Rule] {
        &[
            check::NAMESPACE_EXISTS,
            check::NAMESPACE_AT_REST,
            check::NAMESPACE_UNUSED,
            check::OPERATIONS_BELOW_LIMIT,
        ]
    }

    fn validate(&self, view: &View<'_>) -> Result<Effects, Rejection> {
        let before = require_namespace(view, &self.id)?;
        if before.phase == NamespacePhase::Deleting {
            return Ok(Effects::unchanged());
        }
        check_idle(view, before)?;
        let served =
            view.mesh.shards_of(&self.id).count() as u64 - view.mesh.count_shards_in(&self.id, ShardStatus::Disabled);
        let unused = served == 0 || self.forced;
        view.check(check::NAMESPACE_UNUSED, served, 0, unused, || {
            Rejection::NamespaceInUse {
                namespace: self.id.clone(),
                served,
            }
        })?;
        let shards = view.mesh.shard_count_of(before);
        let (effects, operation) = begin_operation(view, &self.id, &["take its shards away"], shards)?;
        let after = Namespace {
            phase: NamespacePhase::Deleting,
            operation: Some(operation),
            ticket: view.origin.ticket.clone(),
            ..before.clone()
        };
        Ok(effects.put(Record::Namespace(after.into())))
    }
}

/// Rejects if an operation is running on the namespace.
pub(super) fn check_idle(view: &View<'_>, namespace: &Namespace) -> Result<(), Rejection> {
    let is_idle = namespace.phase == NamespacePhase::Active;
    view.check(
        check::NAMESPACE_AT_REST,
        namespace.phase.as_str(),
        "active",
        is_idle,
        || Rejection::NamespaceBusy {
            namespace: namespace.id.clone(),
            phase: namespace.phase,
            operation: namespace.operation.clone(),
        },
    )
}

/// Begins an operation that iterates over the shards of a namespace.
pub(super) fn begin_operation(
    view: &View<'_>,
    namespace: &NamespaceId,
    steps: &[&str],
    total: u32,
) -> Result<(Effects, OperationId), Rejection> {
    check_operations_limit(view, None)?;
    let id = OperationId::at(view.position);
    let steps = steps.iter().enumerate().map(|(index, name)| Step {
        name: (*name).to_owned(),
        phase: if index == 0 { Phase::Active } else { Phase::Pending },
    });
    let operation = Operation {
        id: id.clone(),
        kind: OperationKind::ShapeNamespace(namespace.clone()),
        state: OperationState::Running,
        steps: steps.collect(),
        done: 0,
        total,
        detail: String::new(),
        actor: view.origin.actor.clone(),
        reason: view.origin.reason.clone(),
        ticket: view.origin.ticket.clone(),
        finished_wall_ms: None,
        meta: Meta::default(),
        terms: OperationOptions::default(),
    };
    let effects = prune_operations(view, 1)
        .put(Record::Operation(operation.into()))
        .event(Event::OperationStarted(id.clone()));
    Ok((effects, id))
}
