//! `namespaces.reshape`: changes a namespace's peers, strategy or replicas, and moves its shards accordingly.
//!
//! The proposer plans the placement and includes it in the command. Apply then only counts moves, and the result
//! matches the simulation. The operation moves owners first, and replicas afterwards.

use std::collections::BTreeSet;

use super::{begin_operation, check_idle};
use crate::{
    AdvanceReshape, Effects, Event, Handler, Record, Rejection, ReshapeNamespace, Rule, View, check,
    handlers::{require_namespace, require_namespace_operation},
    model::rejection::percent,
    plan::{
        reshape::count_moves,
        shards::{PlacementStatus, placement_status},
    },
    record::{Kind, Namespace, NamespacePhase, NamespaceSpec, Operation, OperationState, Phase, ReshapeTarget},
};

impl AdvanceReshape {
    fn outdated(&self) -> Rejection {
        Rejection::OperationMoved {
            operation: self.operation.clone(),
            step: self.step,
        }
    }
}

impl Handler for ReshapeNamespace {
    fn action(&self) -> &'static str {
        "namespaces.reshape"
    }

    fn target(&self) -> Option<(Kind, String)> {
        Some((Kind::Namespace, self.id.to_string()))
    }

    fn rules(&self) -> &'static [&'static Rule] {
        &[
            check::NAMESPACE_EXISTS,
            check::NAMESPACE_AT_REST,
            check::SHARD_COUNT_KEPT,
            check::FIELDS_VALID,
            check::SHARDS_HAVE_A_PLACE,
            check::TARGET_TAKES_SHARDS,
            check::MOVES_BELOW_CEILING,
            check::OPERATIONS_BELOW_LIMIT,
        ]
    }

    fn validate(&self, view: &View<'_>) -> Result<Effects, Rejection> {
        let before = require_namespace(view, &self.id)?;
        check_idle(view, before)?;
        let (shards, requested) = (before.spec.shards, self.spec.shards);
        // An elastic namespace refuses any number of shards below, as an invalid field.
        let is_kept = requested == shards || before.elastic.is_some();
        view.check(check::SHARD_COUNT_KEPT, requested, shards, is_kept, || {
            Rejection::ShardCountFixed {
                namespace: self.id.clone(),
                shards,
                asked: requested,
            }
        })?;
        let spec = NamespaceSpec {
            policy: before.spec.policy,
            ..self.spec.clone()
        };
        self.check_fields(view, before, &spec)?;
        let placed = self
            .target
            .owners
            .iter()
            .filter(|owner| **owner != ReshapeTarget::NO_OWNER)
            .count();
        let measured = format!("{placed} shards with an owner");
        view.check(check::SHARDS_HAVE_A_PLACE, measured, 1, placed > 0, || {
            Rejection::NoEligiblePeer {
                peer: None,
                namespace: self.id.clone(),
            }
        })?;
        self.check_targets(view, before)?;
        let moved = count_moves(view.mesh, before, &self.target);
        let measured = moved.avoidable_permille(view.mesh.shard_count_of(before));
        let limit = self.moved_permille_max.unwrap_or(before.spec.policy.moved_permille_max);
        let within = measured <= limit;
        view.check(
            check::MOVES_BELOW_CEILING,
            percent(measured),
            percent(limit),
            within,
            || Rejection::MovesTooMany {
                namespace: self.id.clone(),
                measured,
                limit,
            },
        )?;
        if spec == before.spec && moved.all == 0 {
            return Ok(Effects::unchanged());
        }
        let (effects, operation) = begin_operation(view, &self.id, &["move its owners", "move its copies"], moved.all)?;
        let after = Namespace {
            spec,
            phase: NamespacePhase::Reshaping,
            operation: Some(operation),
            target: Some(Box::new(ReshapeTarget {
                before: before.spec.clone(),
                ..self.target.clone()
            })),
            ticket: view.origin.ticket.clone(),
            ..before.clone()
        };
        Ok(effects
            .put(Record::Namespace(after.into()))
            .event(Event::NamespaceChanged(self.id.clone())))
    }
}

impl ReshapeNamespace {
    /// Checks the new spec, and that the target was planned for the shards that the namespace has now.
    fn check_fields(&self, view: &View<'_>, namespace: &Namespace, spec: &NamespaceSpec) -> Result<(), Rejection> {
        let (mesh, end) = (view.mesh, view.mesh.shard_number_end(namespace));
        let valid = namespace.check_spec(spec, mesh.feature_level());
        // A split or merge frees a number for which the target names an owner.
        let mut holes = mesh.free_numbers(&self.id).take_while(|number| *number < end);
        let is_outdated =
            self.target.owners.len() != end as usize || holes.any(|number| self.target.owner(number).is_some());
        if namespace.elastic.is_some() && valid.is_ok() && is_outdated {
            let namespace = self.id.clone();
            return view.check_result(check::SHARDS_AS_PLANNED, Err(Rejection::ShardsChanged { namespace }));
        }
        view.check_result(check::FIELDS_VALID, valid.and_then(|()| self.target.check(end)))
    }

    /// Checks that every target peer currently accepts shards.
    fn check_targets(&self, view: &View<'_>, namespace: &Namespace) -> Result<(), Rejection> {
        let moving = view.mesh.shards_of(&self.id).filter_map(|shard| {
            let to = self.target.owner(shard.id.index)?;
            (shard.owner.as_ref() != Some(to)).then_some(to)
        });
        let unfit = moving.collect::<BTreeSet<_>>().into_iter().find(|to| {
            !view.mesh.peer(to).is_some_and(|peer| {
                placement_status(peer) == PlacementStatus::AcceptsShards && namespace.allows_service_of(peer)
            })
        });
        let refused = unfit.map(|peer| Rejection::TargetUnfit {
            peer: peer.clone(),
            why: "not given shards now: plan again".to_owned(),
        });
        view.check_result(check::TARGET_TAKES_SHARDS, refused.map_or(Ok(()), Err))
    }
}

impl Handler for AdvanceReshape {
    fn action(&self) -> &'static str {
        "namespaces.advance_reshape"
    }

    fn target(&self) -> Option<(Kind, String)> {
        Some((Kind::Operation, self.operation.to_string()))
    }

    fn validate(&self, view: &View<'_>) -> Result<Effects, Rejection> {
        let (before, namespace) = require_namespace_operation(view, &self.operation, || self.outdated())?;
        let step_index = before.active_step();
        let is_current = namespace.phase == NamespacePhase::Reshaping
            && step_index == usize::try_from(self.step).ok()
            && before.done == self.before;
        let (true, Some(step_index)) = (is_current, step_index) else {
            return Err(self.outdated());
        };
        let mut operation = before.clone();
        operation.done = self.done.min(operation.total);
        if !self.over {
            return Ok(Effects::default().put(Record::Operation(operation.into())));
        }
        if let Some(step) = operation.steps.get_mut(step_index) {
            step.phase = Phase::Done;
        }
        if let Some(next) = operation.steps.get_mut(step_index + 1) {
            next.phase = Phase::Active;
            return Ok(Effects::default().put(Record::Operation(operation.into())));
        }
        operation.state = OperationState::Succeeded;
        operation.finished_wall_ms = Some(view.stamp.wall_ms);
        let after = Namespace {
            phase: NamespacePhase::Active,
            operation: None,
            target: None,
            ..namespace.clone()
        };
        Ok(Effects::default()
            .event(Event::OperationFinished {
                operation: operation.id.clone(),
                state: operation.state,
            })
            .put(Record::Operation(operation.into()))
            .put(Record::Namespace(after.into()))
            .event(Event::NamespaceReady(namespace.id.clone())))
    }
}

/// Cancels a reshape and restores the previous spec. Shards that have already moved stay where they are.
pub(super) fn cancel_reshape(view: &View<'_>, operation: &Operation, namespace: &Namespace) -> Effects {
    let mut ended = operation.clone();
    ended.state = OperationState::Cancelled;
    ended.finished_wall_ms = Some(view.stamp.wall_ms);
    ended.detail = format!(
        "cancelled by {}: {} of {} shards have moved, and stay where they are",
        view.origin.actor, operation.done, operation.total
    );
    for step in &mut ended.steps {
        if matches!(step.phase, Phase::Pending | Phase::Active) {
            step.phase = Phase::Skipped;
        }
    }
    let spec = match &namespace.target {
        Some(target) => NamespaceSpec {
            policy: namespace.spec.policy,
            ..target.before.clone()
        },
        None => namespace.spec.clone(),
    };
    let after = Namespace {
        spec,
        phase: NamespacePhase::Active,
        operation: None,
        target: None,
        ..namespace.clone()
    };
    Effects::default()
        .event(Event::OperationFinished {
            operation: ended.id.clone(),
            state: ended.state,
        })
        .put(Record::Operation(ended.into()))
        .put(Record::Namespace(after.into()))
        .event(Event::NamespaceChanged(namespace.id.clone()))
}
