//! The controller of a planned failover. Each step follows from the mesh state alone, so any leader resumes it.

use std::time::Duration;

use raft::{Error, View};
use statemachine::record::{self, FailoverStep, Voter};
use statemachine::{
    AbortFailover, ClusterId, Command, FinishFailover, Freeze, HandOver, Hash, Position, Role, TimelineId,
};
use tokio::time::{Instant, sleep, sleep_until, timeout};

use super::{Failover, rejection_of};
use crate::fencing::{RETRY_PAUSE, step_deadline, unexpected_response};
use crate::stream::Interruption;
use crate::wire::fencing::{Request, Response};

/// The actor of the controller's commands is `system:failover`.
const ACTOR: &str = "failover";

impl Failover {
    pub(super) async fn run_controller(&self) {
        let mut leadership = self.fencing.watch_leadership();
        loop {
            let leads = leadership.borrow_and_update().is_some();
            let view = self.ctx.raft.view();
            let running = view
                .state()
                .mesh
                .failover()
                .filter(|_| leads && view.state().role() == Role::Active);
            let Some(running) = running.cloned() else {
                drop(view);
                leadership.changed().await.ok();
                continue;
            };
            let result = tokio::select! {
                biased;
                result = self.advance(&running, view) => result,
                _ = async { leadership.wait_for(|now| now.is_none() || !self.is_current_step(&running)).await.map(drop) } => continue,
            };
            if let Err(error) = result {
                tracing::debug!(operation = %running.operation, %error, "failover step will be repeated");
            }
            if self.is_current_step(&running) {
                sleep(RETRY_PAUSE).await;
            }
        }
    }

    fn is_current_step(&self, step: &record::Failover) -> bool {
        self.ctx.raft.view().state().mesh.failover() == Some(step)
    }

    /// Commits the next step, or aborts the failover with the reason why that is impossible.
    async fn advance(&self, running: &record::Failover, view: View) -> Result<(), Error> {
        let (operation, to, mesh) = (running.operation.clone(), &running.to, &view.state().mesh);
        let next = match running.step {
            FailoverStep::Preflight => {
                let deadline = mesh
                    .operation(&operation)
                    .and_then(|operation| operation.terms.deadline);
                let deadline = self.instant_of(deadline.map_or(0, |deadline| deadline.mesh_ms))?;
                self.prepare(to, deadline)
                    .await
                    .map(|()| Command::Freeze(Freeze { operation }))
            }
            FailoverStep::Frozen { revision, until_ms } => {
                // Refused commands are not recorded, so the freeze is the last unit.
                let reached = self
                    .await_successor(to, mesh.position(), self.instant_of(until_ms)?)
                    .await;
                let timeline = TimelineId(self.ctx.random_u128());
                reached.map(|digest| {
                    Command::HandOver(HandOver {
                        operation,
                        revision,
                        digest,
                        timeline,
                    })
                })
            }
            FailoverStep::HandedOver => {
                let finish = Command::FinishFailover(FinishFailover { operation });
                return self.ctx.propose(ACTOR, finish, step_deadline()).await.map(drop);
            }
        };
        let why = match next {
            Ok(Command::HandOver(_)) if statemachine::is_planted("unlogged-hand-over") => {
                "the hand-over was not logged".to_owned()
            }
            Ok(command) => match rejection_of(&self.ctx.propose(ACTOR, command, step_deadline()).await?.outcome) {
                Some(rejection) if !rejection.is_retryable() => rejection.detail(),
                Some(_) | None => return Ok(()),
            },
            Err(why) => why,
        };
        // An earlier proposal of the same step may have committed late.
        if self.is_current_step(running) {
            tracing::warn!(operation = %running.operation, %to, why, "aborting the failover");
            let abort = AbortFailover {
                operation: running.operation.clone(),
                why,
            };
            self.ctx
                .propose(ACTOR, Command::AbortFailover(abort), step_deadline())
                .await?;
        }
        Ok(())
    }

    fn instant_of(&self, mesh_ms: u64) -> Result<Instant, Error> {
        Ok(Instant::now() + Duration::from_millis(mesh_ms.saturating_sub(self.ctx.raft.mesh_time_ms()?)))
    }

    /// Repeats the preflight, since an approval may be old. Then waits until the successor has the present revision.
    ///
    /// That keeps the freeze short. It is also the rule for a failback. The old cluster must acknowledge a revision
    /// committed after the request, which proves that it follows this history.
    async fn prepare(&self, to: &ClusterId, deadline: Instant) -> Result<(), String> {
        if Instant::now() >= deadline {
            return Err("the mesh could not be frozen before the failover's deadline".to_owned());
        }
        if let Some(refusal) = self.assess(to, None, deadline).await.refusal {
            return Err(format!("{}; {}", refusal.detail(), refusal.hint()));
        }
        let view = self.ctx.raft.view();
        let lag_deadline = step_deadline() + Duration::from_millis(view.state().mesh.settings().failover_lag_max_ms);
        self.await_successor(to, view.position(), deadline.min(lag_deadline))
            .await
            .map(drop)
    }

    /// Waits until the successor has committed a position, and returns the digest of its state.
    async fn await_successor(&self, to: &ClusterId, position: Position, deadline: Instant) -> Result<Hash, String> {
        tokio::select! {
            biased;
            why = self.wait_for_broken_stream(to) => Err(format!("cannot hand over to {to}: {why}")),
            result = self.poll_successor(to, position, deadline) => result,
        }
    }

    /// Returns once a cluster cannot resume from its position. One whose digest differs asks to be seeded again.
    async fn wait_for_broken_stream(&self, to: &ClusterId) -> Interruption {
        // A small seed can begin and end between two polls.
        let mut progressed = self.fencing.stream.watch_progress();
        loop {
            let progress = self.fencing.stream.progress(to);
            match progress.and_then(|progress| progress.interruption) {
                Some(Interruption::Down(_)) | None => drop(timeout(RETRY_PAUSE / 2, progressed.changed()).await),
                Some(interruption) => return interruption,
            }
        }
    }

    async fn poll_successor(&self, to: &ClusterId, position: Position, deadline: Instant) -> Result<Hash, String> {
        let (party, mut last_error) = (Voter::Cluster(to.clone()), "the deadline has passed".to_owned());
        while Instant::now() < deadline {
            let pause_end = Instant::now() + RETRY_PAUSE;
            last_error = match self
                .fencing
                .call(&party, Request::Reach(position), deadline.min(step_deadline()))
                .await
            {
                Ok(Response::Reach {
                    role: Role::Passive,
                    digest: Some(digest),
                }) => return Ok(digest),
                Ok(Response::Reach {
                    role: Role::Passive,
                    digest: None,
                }) => "it is still behind".to_owned(),
                Ok(Response::Reach { role, .. }) => {
                    return Err(format!("cannot hand over to {to}: it is {}", role.as_str()));
                }
                Ok(Response::Probe(_) | Response::Inspect(_) | Response::Hearing(_) | Response::ReachesVoters(_)) => {
                    unexpected_response(&party)
                }
                Err(why) => why,
            };
            sleep_until(pause_end).await;
        }
        Err(format!(
            "{to} did not confirm revision {} in time: {last_error}",
            position.revision
        ))
    }
}
