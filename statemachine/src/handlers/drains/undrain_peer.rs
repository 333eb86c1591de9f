//! `peers.undrain`

use crate::{
    Effects, Event, Handler, OperationId, Record, Rejection, Rule, UndrainPeer, View, check,
    handlers::{require_peer, status_reason},
    record::{Kind, Operation, OperationKind, OperationState, Peer, PeerStatus, Phase, SelectedState, Selection, Step},
};

impl Handler for UndrainPeer {
    fn action(&self) -> &'static str {
        "peers.undrain"
    }

    fn target(&self) -> Option<(Kind, String)> {
        Some((Kind::Peer, self.id.to_string()))
    }

    fn rules(&self) -> &'static [&'static Rule] {
        &[check::PEER_EXISTS]
    }

    fn validate(&self, view: &View<'_>) -> Result<Effects, Rejection> {
        Ok(undrain(view, require_peer(view, &self.id)?))
    }
}

/// Returns the effects that undo a peer's drain. Cancelling the drain's operation has the same effects.
pub(in crate::handlers) fn undrain(view: &View<'_>, before: &Peer) -> Effects {
    let why = format!("cancelled by {}", view.origin.actor);
    undo_drain(view, before, OperationState::Cancelled, &why)
}

/// Undoes a peer's drain. If the drain's operation is running, ends it in `state`.
pub(super) fn undo_drain(view: &View<'_>, before: &Peer, state: OperationState, why: &str) -> Effects {
    match before.status {
        PeerStatus::Active | PeerStatus::Cordoned => return Effects::unchanged(),
        PeerStatus::Draining | PeerStatus::Drained => {}
    }
    let status = before.status_before_drain.unwrap_or(PeerStatus::Active);
    let after = Peer {
        status,
        status_reason: status_reason(view, status),
        status_before_drain: None,
        operation: None,
        ..before.clone()
    };
    let effects = Effects::default()
        .put(Record::Peer(after.into()))
        .event(Event::PeerUndrained(before.id.clone()));
    let running = before
        .operation
        .as_ref()
        .and_then(|operation| view.mesh.operation(operation))
        .filter(|operation| operation.state == OperationState::Running);
    match running {
        Some(operation) => {
            let undone = format!("undo: {} is {} again", before.id, status.as_str());
            put_finished(effects, end_early(view, operation, state, why, undone))
        }
        None => effects,
    }
}

/// Aborts a multi-peer drain. Running drains that it began are undone. Drained peers stay drained, because they may
/// have been shut down already. Other peers are unchanged.
pub(in crate::handlers) fn abort_multi_drain(
    view: &View<'_>,
    operation: &Operation,
    selection: &Selection,
    state: OperationState,
    why: &str,
) -> Effects {
    let mut effects = Effects::default();
    let mut after = selection.clone();
    let mut returned = 0_usize;
    for selected in &mut after.peers {
        match selected.state {
            SelectedState::Waiting => selected.state = SelectedState::Skipped,
            SelectedState::Draining => {
                let child = selected.operation.as_ref().and_then(|id| view.mesh.operation(id));
                let own = child.filter(|child| child.terms.parent.as_ref() == Some(&operation.id));
                let peer = view.mesh.peer(&selected.peer);
                let drains =
                    peer.filter(|peer| peer.status == PeerStatus::Draining && peer.operation == selected.operation);
                match (own, drains) {
                    (Some(_), Some(peer)) => {
                        effects = effects.and(undo_drain(view, peer, state, why));
                        selected.state = SelectedState::Returned;
                        returned += 1;
                    }
                    // The drain has ended since the controller's last round, or it belongs to another requester and
                    // continues.
                    (Some(_) | None, _) => {
                        selected.state = match peer.map(|peer| peer.status) {
                            Some(PeerStatus::Drained) => SelectedState::Drained,
                            Some(PeerStatus::Active | PeerStatus::Cordoned) => SelectedState::Returned,
                            Some(PeerStatus::Draining) => SelectedState::Skipped,
                            None => SelectedState::Gone,
                        }
                    }
                }
            }
            SelectedState::Drained
            | SelectedState::Returned
            | SelectedState::Failed
            | SelectedState::Gone
            | SelectedState::Skipped => {}
        }
    }
    let (drained, all) = (after.count(SelectedState::Drained), after.peers.len());
    let summary =
        format!("{drained} of {all} peers are drained and stay so; returned to what they were before: {returned}");
    let undone = format!("undo: return peers that were being drained: {returned}");
    let mut ended = end_early(view, operation, state, &format!("{why}: {summary}"), undone);
    ended.done = u32::try_from(drained).unwrap_or(u32::MAX);
    ended.kind = OperationKind::DrainPeers(after.into());
    put_finished(effects, ended)
}

fn put_finished(effects: Effects, operation: Operation) -> Effects {
    effects
        .event(Event::OperationFinished {
            operation: OperationId::clone(&operation.id),
            state: operation.state,
        })
        .put(Record::Operation(operation.into()))
}

/// Returns an operation that ended early. From feature level 2, a final step describes what was undone.
fn end_early(view: &View<'_>, operation: &Operation, state: OperationState, why: &str, undone: String) -> Operation {
    let mut operation = operation.clone();
    operation.state = state;
    operation.detail = why.to_owned();
    operation.finished_wall_ms = Some(view.stamp.wall_ms);
    for step in &mut operation.steps {
        match step.phase {
            Phase::Pending | Phase::Active => step.phase = Phase::Skipped,
            Phase::Done | Phase::Skipped => {}
        }
    }
    operation.terms.waiting_since_wall_ms = None;
    operation.steps.push(Step {
        name: undone,
        phase: Phase::Done,
    });
    operation
}
