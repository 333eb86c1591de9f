//! Ends expired and stale approval requests.

use std::time::Duration;

use raft::Error;
use statemachine::{Conditions, EndStaged, Request};
use tokio::time::Instant;

use crate::controller::{Controller, Node, PassOutcome};

/// Minimum interval between checks. Each request costs a few lookups, and every commit wakes this loop.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Ends requests that were not decided in time, or whose records have changed.
pub(crate) struct Approvals {
    not_before: Instant,
}

impl Approvals {
    pub fn new() -> Self {
        Self {
            not_before: Instant::now(),
        }
    }
}

impl Controller for Approvals {
    fn name(&self) -> &'static str {
        "approvals"
    }

    fn period(&self) -> Duration {
        CHECK_INTERVAL
    }

    async fn pass(&mut self, node: &Node) -> Result<PassOutcome, Error> {
        let wait = self.not_before.saturating_duration_since(Instant::now());
        if !wait.is_zero() {
            return Ok(PassOutcome::Again(wait));
        }
        self.not_before = Instant::now() + CHECK_INTERVAL;
        let view = node.handle.view();
        let mesh = &view.state().mesh;
        if mesh.pending_approval_count() == 0 || mesh.approvals_to_end(node.handle.mesh_time_ms()?).next().is_none() {
            return Ok(PassOutcome::Idle);
        }
        let request = Request {
            origin: node.origin("approvals"),
            conditions: Conditions::default(),
            command: EndStaged {}.into(),
        };
        node.handle.propose(request, node.deadline()).await?;
        Ok(PassOutcome::Again(CHECK_INTERVAL))
    }
}
