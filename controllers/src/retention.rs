//! Compacts history according to the retention settings.

use std::time::Duration;

use raft::{Error, View};
use statemachine::{
    CompactHistory, Conditions, Outcome, Request, Revision,
    plan::retention::{oldest_kept, oldest_needed},
};
use tokio::time::Instant;

use crate::controller::{Controller, Node, PassOutcome};

/// Minimum interval between checks. Every commit wakes this loop, and retention needs no millisecond precision.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// Backoff after a rejection.
const REJECTION_BACKOFF: Duration = Duration::from_secs(10);
/// Maximum number of checkpoints per step. Each is a deleted record, and a command's number of changes is limited.
const CHECKPOINTS_PER_STEP_MAX: usize = 500;

/// Raises the history floor in bounded steps while history exceeds `retention.history` or
/// `retention.history_revisions`.
pub(crate) struct Retention {
    not_before: Instant,
}

impl Retention {
    pub fn new() -> Self {
        Self {
            not_before: Instant::now(),
        }
    }
}

impl Controller for Retention {
    fn name(&self) -> &'static str {
        "retention"
    }

    fn period(&self) -> Duration {
        Duration::from_secs(10)
    }

    async fn pass(&mut self, node: &Node) -> Result<PassOutcome, Error> {
        let wait = self.not_before.saturating_duration_since(Instant::now());
        if !wait.is_zero() {
            return Ok(PassOutcome::Again(wait));
        }
        self.not_before = Instant::now() + CHECK_INTERVAL;
        let Some(command) = next_compaction(&node.handle.view())? else {
            return Ok(PassOutcome::Idle);
        };
        let to = command.to;
        let request = Request {
            origin: node.origin("retention"),
            conditions: Conditions::default(),
            command: command.into(),
        };
        let committed = node.handle.propose(request, node.deadline()).await?;
        match committed.unit().map(|recorded| &recorded.unit.outcome) {
            Some(Outcome::Rejected(rejection)) => {
                tracing::warn!(%to, reason = %rejection.detail(), "cannot compact history; retrying later");
                self.not_before = Instant::now() + REJECTION_BACKOFF;
            }
            Some(Outcome::Applied { .. } | Outcome::Staged { .. } | Outcome::Replayed { .. }) | None => {}
        }
        Ok(PassOutcome::Again(CHECK_INTERVAL))
    }
}

/// Returns the next step, if one is due. Reads at most a few dozen history rows.
fn next_compaction(view: &View) -> Result<Option<CompactHistory>, Error> {
    let mesh = &view.state().mesh;
    let Some(record) = mesh.mesh() else {
        return Ok(None);
    };
    let floor = record.floor;
    // An earlier command may have hit its limit and left checkpoints below the floor.
    let has_leftovers = mesh
        .checkpoints_below(Revision(floor.0.saturating_sub(1)))
        .next()
        .is_some();
    let to = if has_leftovers {
        floor
    } else {
        let first_since = |since_ms| view.first_since(since_ms);
        let target = oldest_needed(mesh, oldest_kept(mesh, mesh.settings(), first_since)?, first_since)?;
        let passed = mesh
            .checkpoints_below(target)
            .skip_while(|checkpoint| checkpoint.revision < floor);
        match passed.take(CHECKPOINTS_PER_STEP_MAX).last() {
            Some(anchor) => anchor.revision.next(),
            None => return Ok(None),
        }
    };
    let unit = view.unit(to)?;
    Ok(unit.map(|unit| CompactHistory {
        mesh: record.id.clone(),
        to,
        to_mesh_time_ms: unit.unit.stamp.mesh_time_ms,
    }))
}
