//! Signs the audit chain periodically.

use std::{sync::Arc, time::Duration};

use raft::Error;
use statemachine::{CheckpointAudit, Conditions, Outcome, Request, audit};
use tokio::time::Instant;

use crate::{
    controller::{Controller, Node, PassOutcome},
    ports::{Signed, Signer},
};

/// Backoff after a rejected checkpoint. An immediate retry would only add load.
const REJECTION_BACKOFF: Duration = Duration::from_secs(5);

/// The schedule for signing the audit chain.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Schedule {
    /// Signs after this many records.
    pub every_records: u64,
    /// Signs after this time, if any record is not covered by a checkpoint.
    pub every: Duration,
}

/// Proposes a signed checkpoint when one is due.
pub(crate) struct Checkpoint {
    schedule: Schedule,
    signer: Arc<dyn Signer>,
    last: Instant,
    not_before: Instant,
}

impl Checkpoint {
    pub fn new(schedule: Schedule, signer: Arc<dyn Signer>) -> Self {
        Self {
            schedule,
            signer,
            last: Instant::now(),
            not_before: Instant::now(),
        }
    }
}

impl Controller for Checkpoint {
    fn name(&self) -> &'static str {
        "checkpoint"
    }

    fn period(&self) -> Duration {
        self.schedule
            .every
            .clamp(Duration::from_millis(100), Duration::from_secs(10))
    }

    async fn pass(&mut self, node: &Node) -> Result<PassOutcome, Error> {
        let wait = self.not_before.saturating_duration_since(Instant::now());
        if !wait.is_zero() {
            return Ok(PassOutcome::Again(wait));
        }
        let view = node.handle.view();
        let mesh = &view.state().mesh;
        let Some(record) = mesh.mesh() else {
            return Ok(PassOutcome::Idle);
        };
        let head = mesh.position().revision;
        // Leaves out the last checkpoint's own record, so that a checkpoint does not trigger another.
        let covered = mesh.last_checkpoint().map_or(0, |last| last.revision.next().0);
        let uncovered = head.0.saturating_sub(covered);
        let due =
            uncovered >= self.schedule.every_records || (uncovered > 0 && self.last.elapsed() >= self.schedule.every);
        if !due {
            return Ok(PassOutcome::Idle);
        }
        let message = audit::checkpoint_message(&record.id, head, mesh.chain());
        let Signed {
            mut certificate,
            intermediates,
            signature,
        } = match self.signer.sign(&message) {
            Ok(signed) => signed,
            Err(error) => {
                tracing::error!(%error, "the audit trail could not be signed");
                return Ok(PassOutcome::Again(Duration::from_secs(10)));
            }
        };
        certificate.extend(intermediates);
        let command = CheckpointAudit {
            revision: head,
            hash: mesh.chain(),
            node: node.handle.node(),
            certificate,
            signature,
        };
        let request = Request {
            origin: node.origin("checkpoint"),
            conditions: Conditions::default(),
            command: command.into(),
        };
        let committed = node.handle.propose(request, node.deadline()).await?;
        self.last = Instant::now();
        if let Some(Outcome::Rejected(rejection)) = committed.unit().map(|recorded| &recorded.unit.outcome) {
            tracing::warn!(reason = %rejection.detail(), "audit checkpoint rejected; retrying later");
            self.not_before = Instant::now() + REJECTION_BACKOFF;
        }
        Ok(PassOutcome::Idle)
    }
}
