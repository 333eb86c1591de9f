//! The controller interface and the context that each controller gets. Controllers do not depend on the driver that
//! runs them.

use std::{future::Future, sync::Arc, time::Duration};

use futures::future::join_all;
use raft::{Error, Handle, Threads, env::Clock};
use statemachine::{Command, Conditions, Origin, Request};
use tokio::{sync::Notify, time::Instant};

/// Timeout of a controller's proposal.
pub(crate) const PROPOSAL_TIMEOUT: Duration = Duration::from_secs(5);

/// The result of a pass.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum PassOutcome {
    /// Nothing to do until the state changes or the period ends.
    Idle,
    /// Run again after this time at the latest.
    Again(Duration),
}

/// A control loop.
pub(crate) trait Controller: Send + 'static {
    /// Returns the name used in logs, metrics and the audit trail.
    fn name(&self) -> &'static str;

    /// Returns the maximum time between passes.
    fn period(&self) -> Duration;

    /// Returns a signal that wakes the loop for an event that changes no replicated state.
    fn wake_signal(&self) -> Option<Arc<Notify>> {
        None
    }

    /// Returns true if the loop also runs while a planned failover has frozen the mesh and refuses its commands.
    fn runs_while_frozen(&self) -> bool {
        false
    }

    /// Returns true if the loop also runs while the mesh's feature level is too low to serve, because raising it needs
    /// this loop. The others may rely on every feature of [`statemachine::FEATURE_LEVEL_MIN`].
    fn runs_below_minimum_level(&self) -> bool {
        false
    }

    /// Reads the state and proposes the next steps. Must be idempotent and cancel-safe.
    fn pass(&mut self, node: &Node) -> impl Future<Output = Result<PassOutcome, Error>> + Send;
}

/// The context shared by all controllers.
#[derive(Clone)]
pub(crate) struct Node {
    pub handle: Handle,
    pub clock: Arc<dyn Clock>,
}

impl Node {
    /// Returns the origin for a controller's command.
    pub fn origin(&self, name: &str) -> Origin {
        Origin::system(name, self.handle.node(), self.clock.wall_ms())
    }

    /// Returns the deadline for a proposal made now.
    pub fn deadline(&self) -> Instant {
        Instant::now() + PROPOSAL_TIMEOUT
    }

    /// Runs an expensive computation off the async worker threads.
    ///
    /// # Errors
    /// The work panicked or was cancelled.
    pub async fn compute<T: Send + 'static>(
        &self,
        threads: Threads,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, Error> {
        match threads {
            Threads::Inline => Ok(work()),
            Threads::Dedicated => {
                let done = tokio::task::spawn_blocking(work).await;
                done.map_err(|error| Error::unavailable(format!("planning did not finish: {error}")))
            }
        }
    }

    /// Proposes independent commands concurrently, and returns how many changed the state. Rejections are not errors:
    /// another command won a race, or the next pass will plan again.
    ///
    /// # Errors
    /// The first error, returned after all proposals have finished.
    pub async fn propose_all(&self, name: &str, commands: Vec<Command>) -> Result<usize, Error> {
        let deadline = self.deadline();
        let proposals = commands.into_iter().map(|command| {
            let request = Request {
                origin: self.origin(name),
                conditions: Conditions::default(),
                command,
            };
            self.handle.propose(request, deadline)
        });
        let mut changed = 0;
        for result in join_all(proposals).await {
            let result = result?;
            changed += usize::from(result.unit().is_some_and(|unit| !unit.unit.changes().is_empty()));
        }
        Ok(changed)
    }
}

/// Limits an expensive controller to 25 % of the time, however often the state changes.
pub(crate) struct Throttle {
    not_before: Instant,
}

impl Throttle {
    pub fn new() -> Self {
        Self {
            not_before: Instant::now(),
        }
    }

    /// Returns the remaining pause, if any.
    pub fn remaining(&self) -> Option<Duration> {
        let wait = self.not_before.saturating_duration_since(Instant::now());
        (!wait.is_zero()).then_some(wait)
    }

    /// Records the duration of a pass, and pauses for three times as long.
    pub fn record_pass(&mut self, duration: Duration) {
        self.pause(duration.saturating_mul(3));
    }

    /// Pauses for at least this long.
    pub fn pause(&mut self, pause: Duration) {
        self.not_before = self.not_before.max(Instant::now() + pause);
    }
}
