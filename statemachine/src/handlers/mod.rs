//! Command handlers, in one folder for each subject. A handler checks a command's rules and computes its
//! effects. It does not depend on the apply pipeline.

mod access;
mod approvals;
mod audit;
mod cancel_operation;
mod declarations;
mod drains;
mod elastic;
mod handler;
mod joining;
mod mesh;
mod namespaces;
mod peers;
mod plans;
mod regions;
mod request_rules;
mod shards;
pub(crate) mod tickets;

pub use self::{
    access::{
        revocations::{REVOCATIONS_MAX, check_subject, is_same_subject},
        sessions::{LIMITED_SCOPES_MAX, SESSION_MAX_MS, SESSIONS_MAX, SESSIONS_PER_SUBJECT_MAX},
    },
    approvals::staging,
    audit::record_refusals::REFUSALS_MAX,
    drains::{drain_peer::DEADLINE_MS, drain_peers::SELECTOR_BYTES_MAX as DRAIN_SELECTOR_BYTES_MAX},
    handler::Handler,
    namespaces::shape_namespace::{BATCH_MAX as SHAPE_BATCH_MAX, have_leases_expired},
    peers::observe_peers::OBSERVED_MAX,
    plans::{PLANS_KEPT, PLANS_PENDING_MAX},
    regions::{FAILOVER_DEADLINE_MS, FREEZE_MS},
    shards::{move_shards::MOVES_BATCH_MAX, place_copies::COPIES_BATCH_MAX},
};

use std::collections::{BTreeMap, BTreeSet};

use statemachine_rules::requests::{Place, Rules, TOTAL_BYTES_MAX};

use crate::{
    ClusterId, Effects, NamespaceId, OperationId, PeerId, Record, Rejection, Rule, View, check,
    plan::{drain, fair_limit, shards::has_eligible_target},
    record::{Cluster, Health, Namespace, Operation, OperationKind, OperationState, Peer, PeerStatus, Shard, ShardId},
    state::PeerFilter,
};

/// Rejects request rules that would make a record too large. The API has checked their syntax.
fn check_rules_size(rules: &Rules) -> Result<(), Rejection> {
    if rules.bytes() > TOTAL_BYTES_MAX {
        return Err(Rejection::invalid("requests", "the rules are too long"));
    }
    Ok(())
}

/// Returns the feature level from which every node can read these request rules.
fn feature_level_of_rules(rules: &Rules) -> u32 {
    let is_of_level_7 = |text: &String| matches!(text.parse(), Ok(Place::WholeHost | Place::HostPattern(_)));
    if rules.keys.iter().any(is_of_level_7) { 7 } else { 6 }
}

/// Returns the value, or a `NotFound` rejection.
fn require_found<T>(
    view: &View<'_>,
    rule: &'static Rule,
    value: Option<T>,
    kind: &str,
    id: &str,
) -> Result<T, Rejection> {
    let missing = || Rejection::NotFound {
        kind: kind.to_owned(),
        id: id.to_owned(),
    };
    view.check(rule, u8::from(value.is_some()), 1, value.is_some(), missing)?;
    value.ok_or_else(missing)
}

/// Returns the peer, or a `NotFound` rejection.
fn require_peer<'a>(view: &View<'a>, id: &PeerId) -> Result<&'a Peer, Rejection> {
    require_found(view, check::PEER_EXISTS, view.mesh.peer(id), "peer", id.as_str())
}

/// Returns the operation, or a `NotFound` rejection.
fn require_operation<'a>(view: &View<'a>, id: &OperationId) -> Result<&'a Operation, Rejection> {
    let operation = view.mesh.operation(id);
    require_found(view, check::OPERATION_EXISTS, operation, "operation", id.as_str())
}

/// Returns the cluster's descriptor, or a `NotFound` rejection.
fn require_cluster<'a>(view: &View<'a>, id: &ClusterId) -> Result<&'a Cluster, Rejection> {
    require_found(
        view,
        check::CLUSTER_EXISTS,
        view.mesh.cluster(id),
        "cluster",
        id.as_str(),
    )
}

/// Returns the namespace, or a `NotFound` rejection.
fn require_namespace<'a>(view: &View<'a>, id: &NamespaceId) -> Result<&'a Namespace, Rejection> {
    let namespace = view.mesh.namespace(id);
    require_found(view, check::NAMESPACE_EXISTS, namespace, "namespace", id.as_str())
}

/// Returns the shard, or a `NotFound` rejection.
fn require_shard<'a>(view: &View<'a>, id: &ShardId) -> Result<&'a Shard, Rejection> {
    require_found(view, check::SHARD_EXISTS, view.mesh.shard(id), "shard", &id.to_string())
}

/// Returns a running namespace operation and its namespace. Fails with `outdated()` if the operation is of another kind
/// or has ended, or if the namespace is gone.
fn require_namespace_operation<'a>(
    view: &View<'a>,
    id: &OperationId,
    outdated: impl Fn() -> Rejection,
) -> Result<(&'a Operation, &'a Namespace), Rejection> {
    let running = require_operation(view, id)?;
    let OperationKind::ShapeNamespace(namespace) = &running.kind else {
        return Err(outdated());
    };
    let is_running = running.state == OperationState::Running;
    let namespace = view.mesh.namespace(namespace).filter(|_| is_running);
    Ok((running, namespace.ok_or_else(outdated)?))
}

/// Checks that a quota allows one more item.
fn check_quota(
    view: &View<'_>,
    rule: &'static Rule,
    resource: &str,
    measured: u64,
    limit: u64,
) -> Result<(), Rejection> {
    view.check(
        rule,
        format_args!("{measured} {resource}"),
        limit,
        measured < limit,
        || Rejection::ResourceExhausted {
            what: resource.to_owned(),
            measured,
            limit,
        },
    )
}

/// Rejects if `more` shards would exceed `limits.shards`. Shards that namespaces have yet to create count too.
fn check_shards_limit(view: &View<'_>, more: u64) -> Result<(), Rejection> {
    let (measured, limit) = (view.mesh.reserved_shard_count() + more, view.mesh.settings().shards_max);
    view.check(check::SHARDS_BELOW_LIMIT, measured, limit, measured <= limit, || {
        Rejection::ResourceExhausted {
            what: "shards".to_owned(),
            measured,
            limit,
        }
    })
}

/// Rejects a new operation if `limits.operations_running` is reached. A drain names its first peer.
fn check_operations_limit(view: &View<'_>, drained: Option<&PeerId>) -> Result<(), Rejection> {
    let (running, limit) = fair_limit::operations_usage(view.mesh, drained);
    check_quota(
        view,
        check::OPERATIONS_BELOW_LIMIT,
        "running operations",
        running,
        limit,
    )
}

/// Returns the reason to store with a peer's status.
fn status_reason(view: &View<'_>, status: PeerStatus) -> String {
    match status {
        PeerStatus::Active => String::new(),
        PeerStatus::Cordoned | PeerStatus::Draining | PeerStatus::Drained => view.origin.reason.clone(),
    }
}

/// Rejects with `PeerDraining` if `is_refused`. Each caller decides if that includes drained peers.
fn check_not_draining(view: &View<'_>, peer: &Peer, is_refused: bool) -> Result<(), Rejection> {
    let status = peer.status.as_str();
    view.check(check::PEER_NOT_DRAINING, status, "not draining", !is_refused, || {
        Rejection::PeerDraining {
            peer: peer.id.clone(),
            operation: peer.operation.clone(),
        }
    })
}

/// Rejects a drain if no other peer could take some of the peer's shards.
fn check_shards_placeable(view: &View<'_>, draining: &PeerId) -> Result<(), Rejection> {
    let owned: BTreeSet<&NamespaceId> = view.mesh.owned_by(draining).map(|shard| &shard.namespace).collect();
    // Peers that are queued for a drain still count as targets: their drain may be cancelled before it starts.
    let excluded = BTreeSet::new();
    let has_target = |namespace: &NamespaceId| has_eligible_target(view.mesh, namespace, draining, &excluded);
    let (rule, limit) = (check::SHARDS_HAVE_A_PLACE, "somebody in each");
    let Some(&stranded) = owned.iter().find(|namespace| !has_target(namespace)) else {
        view.record_passed_check(
            rule,
            format_args!("somebody in each of {} namespaces", owned.len()),
            limit,
        );
        return Ok(());
    };
    let measured = format!(
        "nobody for {stranded}{}",
        describe_other_peers(view, draining, stranded)
    );
    view.check(rule, measured, limit, false, || Rejection::NoEligiblePeer {
        peer: Some(draining.clone()),
        namespace: stranded.clone(),
    })
}

/// Describes the states of a namespace's other peers, for the case that none of them accepts shards.
fn describe_other_peers(view: &View<'_>, draining: &PeerId, namespace: &NamespaceId) -> String {
    let Some(holders) = PeerFilter::of(view.mesh, namespace) else {
        return String::new();
    };
    let mut counts: BTreeMap<&str, u64> = BTreeMap::new();
    for peer in view.mesh.peers_after(None) {
        if peer.id != *draining && holders.matches(peer) {
            let word = match (peer.status, peer.health) {
                (_, Health::Suspect | Health::Dead) => peer.health.as_str(),
                (PeerStatus::Active, Health::Unknown) => "never heard",
                (_, Health::Unknown | Health::Alive) => peer.status.as_str(),
            };
            *counts.entry(word).or_default() += 1;
        }
    }
    let counts: Vec<String> = counts.iter().map(|(word, count)| format!("{count} {word}")).collect();
    match counts.is_empty() {
        true => ", it selects no other peer".to_owned(),
        false => format!(", the others are {}", counts.join(", ")),
    }
}

/// Adds the paused and disabled shards that a drain would wait for to its preview. Never rejects.
fn preview_paused_and_disabled<'a>(view: &View<'_>, draining: impl IntoIterator<Item = &'a PeerId>) {
    if view.checks.is_none() {
        return;
    }
    let (held, named) = drain::held_shards(view.mesh, draining);
    if held == 0 {
        return;
    }
    let measured = format!("{held} ({named}): the drain waits until they are resumed, enabled or left behind");
    view.record_passed_check(check::HELD_SHARDS_NOTED, measured, "any number");
}

/// Adds progress updates for the drains whose peers gain or lose shards through `effects`.
fn with_drain_progress(view: &View<'_>, effects: Effects) -> Effects {
    let drains = drain::progress(view.mesh, &effects.puts);
    let drains = drains.into_iter().map(|drain| Record::Operation(drain.into()));
    drains.fold(effects, Effects::put)
}

/// Rejects if the peer owns shards, holds replicas, is a reader, or is the target of a move.
fn check_owns_nothing(view: &View<'_>, peer: &PeerId) -> Result<(), Rejection> {
    let shards = view.mesh.involved_shard_count(peer);
    view.check(check::PEER_OWNS_NOTHING, shards, 0, shards == 0, || {
        Rejection::PeerOwnsShards {
            peer: peer.clone(),
            shards,
        }
    })
}
