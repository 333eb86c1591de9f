//! `peers.drain`

use std::{collections::BTreeSet, ops::RangeInclusive};

use crate::{
    DrainPeer, DrainPeerWithTerms, Effects, Event, Handler, OperationId, PeerId, Record, Rejection, Rule, View, check,
    handlers::{
        check_operations_limit, check_shards_placeable, preview_paused_and_disabled, require_peer, status_reason,
    },
    model::rejection::check_duration,
    plan::{drain, drain_peers},
    record::{Deadline, Kind, Meta, Operation, OperationKind, OperationOptions, OperationState, Peer, PeerStatus},
};

/// Allowed range of a drain's deadline, in ms: one second to thirty days.
pub const DEADLINE_MS: RangeInclusive<u64> = 1_000..=2_592_000_000;

impl Handler for DrainPeer {
    fn action(&self) -> &'static str {
        "peers.drain"
    }

    fn target(&self) -> Option<(Kind, String)> {
        Some((Kind::Peer, self.id.to_string()))
    }

    fn rules(&self) -> &'static [&'static Rule] {
        &[
            check::PEER_EXISTS,
            check::OPERATIONS_BELOW_LIMIT,
            check::ACTIVE_PEERS_LEFT,
            check::SHARDS_HAVE_A_PLACE,
        ]
    }

    fn validate(&self, view: &View<'_>) -> Result<Effects, Rejection> {
        let before = require_peer(view, &self.id)?;
        match before.status {
            PeerStatus::Draining | PeerStatus::Drained => Ok(Effects::unchanged()),
            PeerStatus::Active | PeerStatus::Cordoned => check_and_start(view, before, OperationOptions::default()),
        }
    }
}

impl Handler for DrainPeerWithTerms {
    fn action(&self) -> &'static str {
        if self.forced {
            "peers.drain_forced"
        } else {
            "peers.drain"
        }
    }

    fn target(&self) -> Option<(Kind, String)> {
        Some((Kind::Peer, self.id.to_string()))
    }

    fn rules(&self) -> &'static [&'static Rule] {
        &[
            check::FIELDS_VALID,
            check::PEER_EXISTS,
            check::OPERATIONS_BELOW_LIMIT,
            check::ACTIVE_PEERS_LEFT,
            check::SHARDS_HAVE_A_PLACE,
        ]
    }

    fn validate(&self, view: &View<'_>) -> Result<Effects, Rejection> {
        view.check_result(check::FIELDS_VALID, check_deadline(self.deadline_ms))?;
        let before = require_peer(view, &self.id)?;
        let terms = operation_options(view, self.deadline_ms, self.forced);
        match before.status {
            PeerStatus::Drained => Ok(Effects::unchanged()),
            PeerStatus::Draining => Ok(update_options(view, before, &terms)),
            PeerStatus::Active | PeerStatus::Cordoned => check_and_start(view, before, terms),
        }
    }
}

/// Checks a deadline against its range.
pub(super) fn check_deadline(deadline_ms: Option<u64>) -> Result<(), Rejection> {
    deadline_ms.map_or(Ok(()), |ms| check_duration("deadline", ms, DEADLINE_MS))
}

pub(in crate::handlers) fn operation_options(
    view: &View<'_>,
    deadline_ms: Option<u64>,
    forced: bool,
) -> OperationOptions {
    let deadline = deadline_ms.map(|ms| Deadline {
        mesh_ms: view.stamp.mesh_time_ms.saturating_add(ms),
        wall_ms: view.stamp.wall_ms.saturating_add(ms),
    });
    OperationOptions {
        deadline,
        forced,
        ..OperationOptions::default()
    }
}

/// Changes the terms of a peer's running drain.
fn update_options(view: &View<'_>, peer: &Peer, terms: &OperationOptions) -> Effects {
    let operation = peer.operation.as_ref().and_then(|id| view.mesh.operation(id));
    let Some(before) = operation.filter(|operation| operation.state == OperationState::Running) else {
        return Effects::unchanged();
    };
    let mut after = before.clone();
    after.terms.deadline = terms.deadline.or(after.terms.deadline);
    after.terms.forced |= terms.forced;
    if after.terms == before.terms {
        return Effects::unchanged();
    }
    if let Some(step) = after.active_step() {
        after.detail = drain::describe_wait(view.mesh, peer, step, after.terms.forced);
    }
    Effects::default().put(Record::Operation(after.into()))
}

/// Begins the drain of a peer that is not yet draining or drained.
fn check_and_start(view: &View<'_>, before: &Peer, terms: OperationOptions) -> Result<Effects, Rejection> {
    check_operations_limit(view, Some(&before.id))?;
    // This setting exists since feature level 2, and is 0 below it.
    let needed = if terms.forced {
        0
    } else {
        view.mesh.settings().peers_active_min
    };
    // With a minimum of 0 the check cannot fail, but a preview still shows it.
    if needed > 0 || view.checks.is_some() {
        check_active_left(view, &BTreeSet::from([&before.id]), needed)?;
    }
    if !terms.forced {
        check_shards_placeable(view, &before.id)?;
        preview_paused_and_disabled(view, [&before.id]);
    }
    let id = OperationId::at(view.position);
    Ok(prune_operations(view, 1).and(start_drain(view, before, id, terms)))
}

/// Rejects the drain if a cluster, or a service in it, would be left with too few active peers.
pub(super) fn check_active_left(view: &View<'_>, draining: &BTreeSet<&PeerId>, needed: u64) -> Result<(), Rejection> {
    let Some(worst) = drain_peers::fewest_active_left(view.mesh, draining, needed) else {
        return Ok(());
    };
    view.check(
        check::ACTIVE_PEERS_LEFT,
        worst.left,
        needed,
        worst.left >= needed,
        || {
            let (cluster, left) = (worst.cluster.clone(), worst.left);
            match worst.service.clone() {
                Some(service) => Rejection::ServicePeersLow {
                    service,
                    cluster,
                    left,
                    needed,
                },
                None => Rejection::ActivePeersLow { cluster, left, needed },
            }
        },
    )
}

/// Returns the first step of a drain: the peer stops accepting new work, and the operation is created.
pub(super) fn start_drain(view: &View<'_>, before: &Peer, id: OperationId, mut terms: OperationOptions) -> Effects {
    let plan = drain::plan(view.mesh, before);
    let detail = drain::describe_wait(view.mesh, before, 1, terms.forced);
    terms.waiting_since_wall_ms = Some(view.stamp.wall_ms);
    let operation = Operation {
        id,
        kind: OperationKind::DrainPeer(before.id.clone()),
        state: OperationState::Running,
        steps: plan.steps,
        done: 0,
        total: plan.moves,
        detail,
        actor: view.origin.actor.clone(),
        reason: view.origin.reason.clone(),
        ticket: view.origin.ticket.clone(),
        finished_wall_ms: None,
        meta: Meta::default(),
        terms,
    };
    let after = Peer {
        status: PeerStatus::Draining,
        status_reason: status_reason(view, PeerStatus::Draining),
        status_before_drain: Some(before.status),
        operation: Some(operation.id.clone()),
        ..before.clone()
    };
    Effects::default()
        .event(Event::PeerDrainStarted(before.id.clone()))
        .event(Event::OperationStarted(operation.id.clone()))
        .put(Record::Peer(after.into()))
        .put(Record::Operation(operation.into()))
}

/// Deletes ended operations if the retention limit is reached. It deletes two for each new one, so the count converges
/// to a lowered limit.
pub(in crate::handlers) fn prune_operations(view: &View<'_>, added: usize) -> Effects {
    let limit = view.mesh.settings().operations_max;
    let after = view.mesh.operation_count().saturating_add(added as u64);
    if after <= limit {
        return Effects::default();
    }
    let oldest = view.mesh.ended_operations().take(added.saturating_mul(2));
    oldest.fold(Effects::default(), |effects, ended| {
        effects.delete(Kind::Operation, ended.id.as_str())
    })
}
