//! `operations.expire`: the drain controller ends a drain whose deadline has passed.

use super::undrain_peer::{abort_multi_drain, undo_drain};
use crate::{
    Effects, ExpireDrain, Handler, Rejection, View,
    handlers::{require_operation, require_peer},
    plan::drain,
    record::{Kind, OperationKind, OperationState},
};

impl Handler for ExpireDrain {
    fn action(&self) -> &'static str {
        "operations.expire"
    }

    fn target(&self) -> Option<(Kind, String)> {
        Some((Kind::Operation, self.operation.to_string()))
    }

    fn validate(&self, view: &View<'_>) -> Result<Effects, Rejection> {
        let operation = require_operation(view, &self.operation)?;
        let step = operation.active_step();
        let deadline = operation.terms.deadline;
        let passed = deadline.is_some_and(|deadline| view.stamp.mesh_time_ms >= deadline.mesh_ms);
        let (OperationState::Running, Some(step), true) = (operation.state, step, passed) else {
            return Err(Rejection::OperationMoved {
                operation: self.operation.clone(),
                step: step.and_then(|step| u32::try_from(step).ok()).unwrap_or_default(),
            });
        };
        let name = operation.steps.get(step).map_or("", |step| step.name.as_str());
        match &operation.kind {
            OperationKind::DrainPeer(id) => {
                let left = drain::describe_remaining(view.mesh, id);
                let why = format!("the deadline passed at the step \"{name}\": {left} were left");
                Ok(undo_drain(view, require_peer(view, id)?, OperationState::Failed, &why))
            }
            // These operations do not expire through this command.
            OperationKind::ShapeNamespace(_) | OperationKind::Failover { .. } => Ok(Effects::unchanged()),
            OperationKind::DrainPeers(selection) => {
                let why = "the deadline passed";
                Ok(abort_multi_drain(
                    view,
                    operation,
                    selection,
                    OperationState::Failed,
                    why,
                ))
            }
        }
    }
}
