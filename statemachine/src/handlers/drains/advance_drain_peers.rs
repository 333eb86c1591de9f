//! `operations.advance` for a multi-peer drain.

use super::drain_peer::{prune_operations, start_drain};
use crate::{
    AdvanceDrainPeers, Effects, Event, Handler, OperationId, Record, Rejection, View,
    handlers::require_operation,
    plan::drain_peers,
    record::{Kind, Operation, OperationKind, OperationOptions, OperationState, Phase, SelectedState},
};

impl Handler for AdvanceDrainPeers {
    fn action(&self) -> &'static str {
        "operations.advance"
    }

    fn target(&self) -> Option<(Kind, String)> {
        Some((Kind::Operation, self.operation.to_string()))
    }

    fn validate(&self, view: &View<'_>) -> Result<Effects, Rejection> {
        let outdated = || Rejection::OperationMoved {
            operation: self.operation.clone(),
            step: self.round,
        };
        let before = require_operation(view, &self.operation)?;
        let selection = drain_peers::selection(before)
            .filter(|selection| selection.round == self.round && before.state == OperationState::Running)
            .ok_or_else(outdated)?;
        let round = drain_peers::next_round(view.mesh, before, selection);
        if round.is_idle(before, selection) {
            return Err(outdated());
        }
        let is_finished = round.is_finished();
        let mut after = selection.clone();
        after.round = after.round.saturating_add(1);
        after.peers = round.peers;
        let mut effects = prune_operations(view, round.begin.len());
        for (n, index) in round.begin.into_iter().enumerate() {
            let Some(selected) = after.peers.get_mut(index) else {
                continue;
            };
            let Some(peer) = view.mesh.peer(&selected.peer) else {
                continue;
            };
            let id = OperationId::nth(view.position, n);
            let terms = OperationOptions {
                forced: before.terms.forced,
                parent: Some(before.id.clone()),
                ..OperationOptions::default()
            };
            // Attribute the drain to the parent operation's requester, not to the controller.
            effects = effects.and(attribute_to_parent(before, start_drain(view, peer, id.clone(), terms)));
            (selected.state, selected.operation) = (SelectedState::Draining, Some(id));
        }
        let mut operation = before.clone();
        operation.done = u32::try_from(after.count(SelectedState::Drained)).unwrap_or(u32::MAX);
        if operation.detail != round.waits_for {
            operation.detail = round.waits_for;
            operation.terms.waiting_since_wall_ms = Some(view.stamp.wall_ms);
        }
        let step = operation.active_step();
        operation.kind = OperationKind::DrainPeers(after.into());
        if is_finished {
            effects = effects.event(finish(view, &mut operation));
        }
        if let Some(step) = step.and_then(|step| u32::try_from(step).ok()) {
            effects = effects.event(Event::OperationAdvanced {
                operation: operation.id.clone(),
                step,
            });
        }
        Ok(effects.put(Record::Operation(operation.into())))
    }
}

/// Copies the parent operation's actor, reason and ticket into the records of a child drain.
fn attribute_to_parent(parent: &Operation, mut effects: Effects) -> Effects {
    for record in &mut effects.puts {
        match record {
            Record::Operation(operation) => {
                let operation = std::sync::Arc::make_mut(operation);
                operation.actor.clone_from(&parent.actor);
                operation.reason.clone_from(&parent.reason);
                operation.ticket.clone_from(&parent.ticket);
            }
            Record::Peer(peer) => std::sync::Arc::make_mut(peer).status_reason.clone_from(&parent.reason),
            _ => {}
        }
    }
    effects
}

/// Ends the operation. It succeeds if every peer is drained.
fn finish(view: &View<'_>, operation: &mut Operation) -> Event {
    let undrained: Vec<String> = drain_peers::selection(operation)
        .into_iter()
        .flat_map(|selection| &selection.peers)
        .filter_map(|selected| {
            let why = match selected.state {
                SelectedState::Drained | SelectedState::Gone => return None,
                SelectedState::Returned => "was brought back",
                SelectedState::Failed => "its drain failed",
                SelectedState::Skipped | SelectedState::Waiting | SelectedState::Draining => "not drained",
            };
            Some(format!("{} ({why})", selected.peer))
        })
        .collect();
    let all_drained = undrained.is_empty();
    operation.state = if all_drained {
        OperationState::Succeeded
    } else {
        OperationState::Failed
    };
    let names: Vec<&str> = undrained.iter().map(String::as_str).collect();
    operation.detail = match all_drained {
        true => String::new(),
        false => format!(
            "{} of {} peers are not drained: {}",
            undrained.len(),
            operation.total,
            drain_peers::format_names(&names)
        ),
    };
    operation.finished_wall_ms = Some(view.stamp.wall_ms);
    operation.terms.waiting_since_wall_ms = None;
    for step in &mut operation.steps {
        step.phase = Phase::Done;
    }
    Event::OperationFinished {
        operation: operation.id.clone(),
        state: operation.state,
    }
}
