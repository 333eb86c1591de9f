//! `operations.cancel`

use super::{
    drains::undrain_peer::{abort_multi_drain, undrain},
    namespaces::shape_namespace,
    regions, require_operation,
};
use crate::{
    CancelOperation, Effects, Handler, Rejection, Rule, View, check,
    record::{Kind, OperationKind, OperationState},
};

impl Handler for CancelOperation {
    fn action(&self) -> &'static str {
        "operations.cancel"
    }

    fn target(&self) -> Option<(Kind, String)> {
        Some((Kind::Operation, self.id.to_string()))
    }

    fn rules(&self) -> &'static [&'static Rule] {
        &[
            check::OPERATION_EXISTS,
            check::OPERATION_RUNS,
            check::OPERATION_REVERSIBLE,
        ]
    }

    fn validate(&self, view: &View<'_>) -> Result<Effects, Rejection> {
        let operation = require_operation(view, &self.id)?;
        let state = operation.state;
        let is_running = state == OperationState::Running;
        view.check(check::OPERATION_RUNS, state.as_str(), "running", is_running, || {
            Rejection::OperationFinished {
                operation: self.id.clone(),
                state,
            }
        })?;
        let unwound = match &operation.kind {
            // This needs no rule of its own: a draining peer always exists.
            OperationKind::DrainPeer(id) => {
                view.mesh
                    .peer(id)
                    .map(|peer| undrain(view, peer))
                    .ok_or_else(|| Rejection::NotFound {
                        kind: "peer".to_owned(),
                        id: id.to_string(),
                    })
            }
            OperationKind::DrainPeers(selection) => {
                let why = format!("cancelled by {}", view.origin.actor);
                Ok(abort_multi_drain(
                    view,
                    operation,
                    selection,
                    OperationState::Cancelled,
                    &why,
                ))
            }
            OperationKind::ShapeNamespace(namespace) => {
                shape_namespace::cancel_namespace_operation(view, operation, namespace)
            }
            OperationKind::Failover { .. } => return regions::cancel_failover(view, &self.id),
        };
        view.check_result(
            check::OPERATION_REVERSIBLE,
            unwound.as_ref().map(drop).map_err(Clone::clone),
        )?;
        unwound
    }
}
