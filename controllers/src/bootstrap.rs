//! The first command of a new mesh.

use std::time::Duration;

use raft::Error;
use statemachine::{Conditions, InitMesh, Request};

use crate::controller::{Controller, Node, PassOutcome};

/// Proposes `InitMesh` until the mesh exists. Runs only on the node that was initialized.
pub(crate) struct Bootstrap {
    pub init: InitMesh,
}

impl Controller for Bootstrap {
    fn name(&self) -> &'static str {
        "bootstrap"
    }

    fn period(&self) -> Duration {
        Duration::from_secs(3600)
    }

    async fn pass(&mut self, node: &Node) -> Result<PassOutcome, Error> {
        if node.handle.view().state().mesh.mesh().is_some() {
            return Ok(PassOutcome::Idle);
        }
        let request = Request {
            origin: node.origin("bootstrap"),
            conditions: Conditions::default(),
            command: self.init.clone().into(),
        };
        // If another leader initialized the mesh first, this command is rejected, which is harmless.
        node.handle.propose(request, node.deadline()).await?;
        tracing::info!(mesh = %self.init.mesh, "the mesh is initialized");
        Ok(PassOutcome::Idle)
    }
}
