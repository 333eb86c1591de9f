//! `shards.move`, and the steps of a move.
//!
//! In an exclusive move, the target prepares and then the source stops. Once the source has stopped or its lease has
//! expired, the target becomes the owner with the next fencing token. In an overlapping move, the target becomes the
//! owner as soon as it is ready. Every command names the move and the step that it ends, so stale commands from deposed
//! leaders or slow peers are rejected. After the switch, only another move can return the shard.

use std::collections::BTreeSet;

use super::plan_progress::with_plan_progress;
use crate::{
    BeginMoves, Effects, EndMoveStep, Event, Handler, MeshState, MoveShard, OperationId, PeerId, Record, Rejection,
    Rule, StepEnd, View, check,
    handlers::{check_quota, require_peer, require_shard, with_drain_progress},
    plan::{
        move_limits::RunningMoves,
        shards::{PlacementStatus, can_assign_without_move, has_sent_heartbeat, placement_status},
    },
    protection,
    record::{FencingToken, HandOff, Health, Kind, Move, MoveCause, MoveStep, Peer, PeerStatus, Shard, ShardStatus},
    state::PeerFilter,
};

/// Maximum number of shards per batch.
pub const MOVES_BATCH_MAX: usize = 500;

impl Handler for MoveShard {
    fn action(&self) -> &'static str {
        "shards.move"
    }

    fn target(&self) -> Option<(Kind, String)> {
        Some((Kind::Shard, self.id.to_string()))
    }

    /// A cordoned peer gets no shard back, so moving its shards away drains it.
    fn also_counts_as(&self, mesh: &MeshState) -> Vec<&'static str> {
        let owner = mesh.shard(&self.id).and_then(|shard| mesh.peer(shard.owner.as_ref()?));
        let is_cordoned = owner.is_some_and(|owner| owner.status == PeerStatus::Cordoned);
        protection::actions_of_manual_drain(mesh, is_cordoned)
    }

    fn rules(&self) -> &'static [&'static Rule] {
        &[
            check::SHARD_EXISTS,
            check::PEER_EXISTS,
            check::SHARD_MOVABLE,
            check::TARGET_IS_NOT_OWNER,
            check::TARGET_TAKES_SHARDS,
            check::MOVES_BELOW_LIMIT,
            check::MOVES_OF_NAMESPACE_BELOW_LIMIT,
            check::MOVES_OF_PEER_BELOW_LIMIT,
        ]
    }

    fn validate(&self, view: &View<'_>) -> Result<Effects, Rejection> {
        let before = require_shard(view, &self.id)?;
        let target = require_peer(view, &self.to)?;
        let status = before.status;
        let movable = status == ShardStatus::Active;
        view.check(check::SHARD_MOVABLE, status.as_str(), "active", movable, || {
            Rejection::ShardTransition {
                shard: self.id.clone(),
                status,
                action: "shards.move".to_owned(),
            }
        })?;
        let is_new_owner = before.owner.as_ref() != Some(&self.to);
        let owner = before.owner.as_ref().map_or("nobody", PeerId::as_str);
        view.check(check::TARGET_IS_NOT_OWNER, owner, &self.to, is_new_owner, || {
            Rejection::ShardThere {
                shard: self.id.clone(),
                peer: self.to.clone(),
            }
        })?;
        let why = why_ineligible(view, before, target);
        let measured = why.unwrap_or("takes shards");
        view.check(
            check::TARGET_TAKES_SHARDS,
            measured,
            "takes shards",
            why.is_none(),
            || Rejection::TargetUnfit {
                peer: target.id.clone(),
                why: measured.to_owned(),
            },
        )?;
        note_silent_target(view, before, target);
        for usage in RunningMoves::now(view.mesh).limit_usage(view.mesh, before, &self.to) {
            check_quota(view, usage.rule, &usage.description, usage.current, usage.limit)?;
        }
        Ok(with_drain_progress(
            view,
            begin_move(view, before, &self.to, MoveCause::Asked, None),
        ))
    }
}

impl Handler for BeginMoves {
    fn action(&self) -> &'static str {
        "shards.begin_moves"
    }

    fn target(&self) -> Option<(Kind, String)> {
        None
    }

    fn audit_target(&self) -> String {
        self.operation
            .as_ref()
            .map(|id| format!("operation/{id}"))
            .unwrap_or_default()
    }

    fn validate(&self, view: &View<'_>) -> Result<Effects, Rejection> {
        if self.moves.len() > MOVES_BATCH_MAX {
            let why = format!("{} moves are over the limit of {MOVES_BATCH_MAX}", self.moves.len());
            return Err(Rejection::invalid("moves", why));
        }
        let mut effects = Effects::default();
        let mut running = RunningMoves::now(view.mesh);
        let mut seen = BTreeSet::new();
        for (id, epoch, to, cause) in &self.moves {
            let before = view
                .mesh
                .shard(id)
                .filter(|shard| shard.epoch == *epoch && seen.insert(id));
            let (Some(before), Some(target)) = (before, view.mesh.peer(to)) else {
                continue;
            };
            let movable = before.status == ShardStatus::Active && before.owner.as_ref() != Some(to);
            if movable && why_ineligible(view, before, target).is_none() && running.can_move_to(view.mesh, before, to) {
                if !can_assign_without_move(view.mesh, before, to) {
                    running.add(view.mesh, before, to);
                }
                effects = effects.and(begin_move(view, before, to, *cause, self.operation.as_ref()));
            }
        }
        Ok(with_drain_progress(view, effects))
    }
}

impl Handler for EndMoveStep {
    fn action(&self) -> &'static str {
        match self.end {
            StepEnd::Acknowledged => "shards.acknowledge",
            StepEnd::LeaseOver => "shards.lease_over",
            StepEnd::Cancelled => "shards.cancel_move",
            StepEnd::TimedOut => "shards.time_out",
        }
    }

    fn target(&self) -> Option<(Kind, String)> {
        Some((Kind::Shard, self.id.to_string()))
    }

    fn rules(&self) -> &'static [&'static Rule] {
        &[
            check::SHARD_EXISTS,
            check::MOVE_AT_STEP,
            check::SENDER_IS_AWAITED,
            check::TOKEN_IS_CURRENT,
        ]
    }

    fn validate(&self, view: &View<'_>) -> Result<Effects, Rejection> {
        let before = require_shard(view, &self.id)?;
        let moving = before.moving.as_ref();
        let current = moving.map_or_else(
            || "no move".to_owned(),
            |moving| format!("{} {}", moving.begun, moving.step.as_str()),
        );
        let wanted = format!("{} {}", self.begun, self.step.as_str());
        let outdated = || Rejection::MoveOver {
            shard: self.id.clone(),
            begun: self.begun,
            step: self.step,
        };
        view.check(check::MOVE_AT_STEP, &current, &wanted, current == wanted, outdated)?;
        let moving = moving.ok_or_else(outdated)?;
        if let Some((peer, token)) = &self.by {
            check_sender(view, before, moving, peer, *token)?;
        }
        let effects = self.effects(view, before, moving).ok_or_else(outdated)?;
        Ok(match moving.cause {
            MoveCause::Balanced => with_plan_progress(view, self, effects),
            MoveCause::Placed | MoveCause::Asked | MoveCause::Drained | MoveCause::Died => effects,
        })
    }
}

impl EndMoveStep {
    /// Returns the effects of ending the step, or `None` if the step cannot end for this reason.
    fn effects(&self, view: &View<'_>, before: &Shard, moving: &Move) -> Option<Effects> {
        match (self.end, moving.step, moving.hand_off) {
            (StepEnd::Acknowledged, MoveStep::Preparing, hand_off) if waits_for_source(view, before, hand_off) => {
                let after = Shard {
                    moving: Some(Move {
                        step: MoveStep::Stopping,
                        deadline_ms: step_deadline(view, before),
                        ..moving.clone()
                    }),
                    ..before.clone()
                };
                Some(
                    Effects::default()
                        .put(Record::Shard(after.into()))
                        .event(Event::ShardMoveAdvanced {
                            shard: self.id.clone(),
                            step: MoveStep::Stopping,
                        }),
                )
            }
            (StepEnd::Acknowledged, MoveStep::Preparing, _)
            | (StepEnd::Acknowledged | StepEnd::LeaseOver, MoveStep::Stopping, _) => {
                Some(with_drain_progress(view, switch_owner(before, moving)))
            }
            (StepEnd::LeaseOver, MoveStep::Preparing, _) => None,
            (StepEnd::Cancelled | StepEnd::TimedOut, MoveStep::Preparing | MoveStep::Stopping, _) => {
                let after = Shard {
                    status: ShardStatus::Active,
                    moving: None,
                    ..before.clone()
                };
                Some(
                    Effects::default()
                        .put(Record::Shard(after.into()))
                        .event(Event::ShardMoveGivenUp {
                            shard: self.id.clone(),
                            to: moving.to.clone(),
                        }),
                )
            }
        }
    }
}

/// Checks that the step waits for this peer, and that the peer's token is current.
fn check_sender(
    view: &View<'_>,
    shard: &Shard,
    moving: &Move,
    peer: &PeerId,
    token: FencingToken,
) -> Result<(), Rejection> {
    let awaited = match moving.step {
        MoveStep::Preparing => Some(&moving.to),
        MoveStep::Stopping => shard.owner.as_ref(),
    };
    let waits_for = awaited.map_or("nobody", PeerId::as_str);
    view.check(check::SENDER_IS_AWAITED, peer, waits_for, awaited == Some(peer), || {
        Rejection::NotWaitedFor {
            shard: shard.id.clone(),
            peer: peer.clone(),
            waits_for: waits_for.to_owned(),
        }
    })?;
    let current = view.mesh.token(shard);
    view.check(check::TOKEN_IS_CURRENT, token, current, token == current, || {
        Rejection::StaleToken {
            shard: shard.id.clone(),
            token,
            current,
        }
    })
}

/// Returns the effects that give the shard to its new owner.
fn switch_owner(before: &Shard, moving: &Move) -> Effects {
    let after = before.with_owner(moving.to.clone());
    Effects::default()
        .event(Event::ShardMoved {
            shard: before.id.clone(),
            from: before.owner.clone(),
            to: moving.to.clone(),
            epoch: after.epoch,
        })
        .put(Record::Shard(after.into()))
}

/// Begins a move at the first step that has a peer to wait for. A peer that has never sent a heartbeat can neither
/// prepare nor stop, and a dead peer has already stopped.
pub(in crate::handlers) fn begin_move(
    view: &View<'_>,
    before: &Shard,
    to: &PeerId,
    cause: MoveCause,
    operation: Option<&OperationId>,
) -> Effects {
    let namespace = view.mesh.namespace(&before.id.namespace);
    let hand_off = namespace.map_or(HandOff::Exclusive, |namespace| namespace.spec.policy.hand_off);
    let prepares = sends_heartbeats(view, to) && !can_assign_without_move(view.mesh, before, to);
    let step = match (prepares, waits_for_source(view, before, hand_off)) {
        (true, _) => Some(MoveStep::Preparing),
        (false, true) => Some(MoveStep::Stopping),
        (false, false) => None,
    };
    let moving = Move {
        begun: view.position.revision,
        to: to.clone(),
        step: step.unwrap_or(MoveStep::Stopping),
        hand_off,
        cause,
        operation: operation.cloned(),
        deadline_ms: step_deadline(view, before),
        actor: view.origin.actor.clone(),
    };
    let Some(_) = step else {
        return switch_owner(before, &moving);
    };
    let after = Shard {
        status: ShardStatus::Moving,
        moving: Some(moving),
        ticket: view.origin.ticket.clone(),
        ..before.clone()
    };
    Effects::default()
        .put(Record::Shard(after.into()))
        .event(Event::ShardMoveBegun {
            shard: before.id.clone(),
            to: to.clone(),
        })
}

/// Returns the deadline of a step that begins now, in mesh time.
fn step_deadline(view: &View<'_>, shard: &Shard) -> u64 {
    let namespace = view.mesh.namespace(&shard.id.namespace);
    let step_ms = namespace.map_or(0, |namespace| namespace.spec.policy.step_ms);
    view.stamp.mesh_time_ms.saturating_add(step_ms)
}

/// Returns true if the peer sends heartbeats. Such a peer may be serving, and a move can wait for it.
fn sends_heartbeats(view: &View<'_>, peer: &PeerId) -> bool {
    view.mesh.peer(peer).is_some_and(|peer| match peer.health {
        Health::Alive | Health::Suspect => true,
        Health::Unknown | Health::Dead => false,
    })
}

/// Returns true if the shard's owner must stop before the next owner starts.
fn waits_for_source(view: &View<'_>, shard: &Shard, hand_off: HandOff) -> bool {
    hand_off == HandOff::Exclusive && shard.owner.as_ref().is_some_and(|owner| sends_heartbeats(view, owner))
}

/// Adds a note to a move's preview if the target has never sent a heartbeat but other peers of the namespace have.
/// Never rejects: an operator may choose such a target.
fn note_silent_target(view: &View<'_>, shard: &Shard, target: &Peer) {
    if view.checks.is_none() || has_sent_heartbeat(target) {
        return;
    }
    let peer_filter = PeerFilter::of(view.mesh, &shard.id.namespace);
    let selected = |peer: &Peer| {
        peer_filter
            .as_ref()
            .is_some_and(|peer_filter| peer_filter.matches(peer))
    };
    let heartbeating = view
        .mesh
        .peers_after(None)
        .filter(|peer| has_sent_heartbeat(peer) && selected(peer))
        .count();
    if heartbeating == 0 {
        return;
    }
    let measured = format!(
        "{} was never heard, {heartbeating} others were: it is not asked to get ready",
        target.id
    );
    view.record_passed_check(check::SILENT_TARGET_NOTED, measured, "any peer");
}

/// Returns the reason why a peer cannot take the shard, or `None` if it can.
pub(in crate::handlers) fn why_ineligible(view: &View<'_>, shard: &Shard, target: &Peer) -> Option<&'static str> {
    if placement_status(target) != PlacementStatus::AcceptsShards {
        return Some(match target.status {
            PeerStatus::Active if target.is_starting() => "not alive yet",
            PeerStatus::Active => target.health.as_str(),
            PeerStatus::Cordoned | PeerStatus::Draining | PeerStatus::Drained => target.status.as_str(),
        });
    }
    let namespace = view.mesh.namespace(&shard.id.namespace)?;
    if !namespace.allows_service_of(target) {
        return Some(match target.service() {
            Some(service) if service.as_str() == namespace.service_name() => "too old for an elastic namespace",
            Some(_) | None => "not a peer of the namespace's service",
        });
    }
    if target.is_dedicated_elsewhere(&namespace.id, view.mesh.feature_level()) {
        return Some("dedicated to another namespace");
    }
    let peer_filter = PeerFilter::of(view.mesh, &shard.id.namespace)?;
    (!peer_filter.matches(target)).then_some("not selected by the namespace")
}
