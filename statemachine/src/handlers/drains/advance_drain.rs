//! `operations.advance`: the drain controller finishes one step, or records what the drain waits for.

use crate::{
    AdvanceDrain, Effects, Event, Handler, Record, Rejection, View,
    handlers::{check_owns_nothing, require_operation, require_peer},
    plan::drain,
    record::{Kind, OperationKind, OperationState, Peer, PeerStatus, Phase},
};

impl Handler for AdvanceDrain {
    fn action(&self) -> &'static str {
        "operations.advance"
    }

    fn target(&self) -> Option<(Kind, String)> {
        Some((Kind::Operation, self.operation.to_string()))
    }

    fn validate(&self, view: &View<'_>) -> Result<Effects, Rejection> {
        let outdated = || Rejection::OperationMoved {
            operation: self.operation.clone(),
            step: self.step,
        };
        let before = require_operation(view, &self.operation)?;
        let step = before
            .active_step()
            .filter(|step| *step == self.step as usize)
            .ok_or_else(outdated)?;
        if before.state != OperationState::Running {
            return Err(outdated());
        }
        let OperationKind::DrainPeer(id) = &before.kind else {
            return Err(outdated());
        };
        let drained = require_peer(view, id)?;
        if let Some(mut updated) = drain::progress_update(view.mesh, before) {
            updated.terms.waiting_since_wall_ms = Some(view.stamp.wall_ms);
            return Ok(Effects::default().put(Record::Operation(updated.into())));
        }
        if !before.terms.forced {
            check_owns_nothing(view, id)?;
        }
        let mut operation = before.clone();
        operation.steps[step].phase = Phase::Done;
        let mut effects = Effects::default().event(Event::OperationAdvanced {
            operation: operation.id.clone(),
            step: self.step,
        });
        match operation.steps.get_mut(step + 1) {
            Some(next) => {
                next.phase = Phase::Active;
                operation.detail = drain::describe_wait(view.mesh, drained, step + 1, before.terms.forced);
                operation.terms.waiting_since_wall_ms = Some(view.stamp.wall_ms);
            }
            None => {
                operation.state = OperationState::Succeeded;
                operation.done = operation.total;
                operation.finished_wall_ms = Some(view.stamp.wall_ms);
                operation.detail = match before.terms.forced {
                    true => format!("forced: {} were left behind", drain::describe_remaining(view.mesh, id)),
                    false => String::new(),
                };
                operation.terms.waiting_since_wall_ms = None;
                let after = Peer {
                    status: PeerStatus::Drained,
                    ..drained.clone()
                };
                effects = effects
                    .event(Event::PeerDrained(id.clone()))
                    .event(Event::OperationFinished {
                        operation: operation.id.clone(),
                        state: OperationState::Succeeded,
                    })
                    .put(Record::Peer(after.into()));
            }
        }
        Ok(effects.put(Record::Operation(operation.into())))
    }
}
