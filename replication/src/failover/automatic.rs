//! Starts an emergency promotion once a majority of the voters has heard no renewal for `replication.auto_failover`.
//!
//! The votes alone make the promotion safe. The rules here keep it from being needless, and bound its loss.

use std::collections::BTreeMap;
use std::time::Duration;

use futures::future::join_all;
use proto::v1::replication_status::AutoFailover;
use statemachine::record::{ClusterPhase, Voter};
use statemachine::{ClusterId, Origin, Revision, Role, State, is_planted};
use tokio::time::{Instant, sleep_until};

use super::silences::{Silences, check_loss};
use super::{Failover, TakeOver};
use crate::fencing::{has_majority, unexpected_response, voter_config};
use crate::wire::fencing::{Hearing, Request, Response};

/// The actor of an automatic promotion, in the audit trail.
pub(super) const ACTOR: &str = "system:auto-failover";
const PERIOD: Duration = Duration::from_millis(500);
const CALL_TIMEOUT: Duration = Duration::from_secs(1);
/// The time that each passive cluster leaves to the one before it. It is shorter than a promise, so an attempt never
/// outwaits a renewal that has arrived meanwhile.
const TURN: Duration = Duration::from_secs(5);
/// The longest delay of a promotion. After it, an operator may have overridden the voters beyond a partition.
const LATE_MAX: Duration = Duration::from_secs(60);
/// The time for which the status shows a promotion that no operator has reviewed.
const SHOWN_MS: u64 = 86_400_000;

/// A leader's latest round of questions to the voters.
#[derive(Debug, Default)]
pub(super) struct Watch {
    silences: Silences,
    errors: BTreeMap<Voter, String>,
    /// The reason why the last attempt has failed, while the silence lasts.
    failure: Option<String>,
}

fn wait_of(state: &State) -> Duration {
    Duration::from_millis(state.mesh.settings().auto_failover_ms)
}

/// Returns the clusters that may take over, in the order of their turns.
fn successors(state: &State) -> Vec<&ClusterId> {
    let (voters, mut clusters) = (
        &voter_config(state).current,
        Vec::from_iter(state.mesh.clusters_after(None)),
    );
    clusters.retain(|one| one.state == ClusterPhase::Passive && voters.contains(&Voter::Cluster(one.id.clone())));
    clusters.sort_by_key(|cluster| cluster.spec.priority);
    clusters.into_iter().map(|cluster| &cluster.id).collect()
}

/// Checks the conditions that a cluster's own state decides.
pub(super) fn check_state(state: &State) -> Result<(), &'static str> {
    let voters = voter_config(state);
    Err(match state.role() {
        _ if wait_of(state).is_zero() => "it is off",
        Role::Fenced | Role::Empty => "this cluster was restored, recovered or superseded",
        _ if voters.next.is_some() => "the voters are changing",
        _ if voters.current.len() < 3 => {
            "it needs lease fencing and three voters, such as two seeded clusters and a witness"
        }
        _ if state.mesh.failover().is_some() => "a planned failover is running",
        Role::Active | Role::Passive => return Ok(()),
    })
}

impl Failover {
    pub(super) async fn run_automatic(&self) {
        let mut leadership = self.fencing.watch_leadership();
        loop {
            if leadership.borrow_and_update().is_none() || wait_of(self.ctx.raft.view().state()).is_zero() {
                *self.watch.lock() = Watch::default();
                leadership.changed().await.ok();
                continue;
            }
            let next = Instant::now() + PERIOD;
            self.ask_voters().await;
            let failure = match self.due_reason() {
                Some(reason) => self.promote(reason).await.err(),
                None => None,
            };
            self.watch.lock().failure = failure;
            sleep_until(next).await;
        }
    }

    async fn ask_voters(&self) {
        let (view, deadline) = (self.ctx.raft.view(), Instant::now() + CALL_TIMEOUT);
        let mut voters = voter_config(view.state()).current.clone();
        voters.retain(|voter| !matches!(voter, Voter::Cluster(id) if Some(id) == view.state().mesh.active_cluster()));
        let ask = async |voter: &Voter| match *voter == self.fencing.own_voter() {
            true => self.serve_hearing(deadline).await.map_err(|error| error.to_string()),
            false => match self.fencing.call(voter, Request::Hearing, deadline).await? {
                Response::Hearing(hearing) => Ok(hearing),
                _ => Err(unexpected_response(voter)),
            },
        };
        let (asked, mut calls) = (self.ctx.clock.monotonic(), Vec::new());
        for voter in &voters {
            calls.push(ask(voter));
        }
        let replies = join_all(calls).await;
        let mut watch = self.watch.lock();
        watch.silences.retain(&voters, self.ctx.clock.monotonic());
        watch.errors.clear();
        for (voter, reply) in voters.into_iter().zip(replies) {
            match reply {
                Ok(hearing) => watch.silences.record(voter, hearing, asked),
                Err(why) => drop(watch.errors.insert(voter, why)),
            }
        }
    }

    pub(super) async fn serve_hearing(&self, deadline: Instant) -> Result<Hearing, raft::Error> {
        let raft_term = self.fencing.confirm_leadership(deadline).await?;
        let hearing = self
            .fencing
            .in_session(raft_term, |session, _, now| session.elector.hearing(now))?;
        let obstacle = self.check_candidate(self.ctx.raft.view().state()).err();
        Ok(Hearing { obstacle, ..hearing })
    }

    /// Checks that this cluster could take over if the active one fell silent now. Returns its turn, from 0.
    fn check_candidate(&self, state: &State) -> Result<u32, String> {
        check_state(state)?;
        let turn = successors(state).iter().position(|id| *id == self.ctx.cluster_id());
        let turn = turn.ok_or("it is not a passive voter")?;
        let Watch { silences, errors, .. } = &*self.watch.lock();
        if !has_majority(&voter_config(state).current, |voter| {
            silences.hearing(voter).is_some_and(|one| one.votes)
        }) {
            let reasons = String::from_iter(errors.iter().map(|(voter, why)| format!(" ({voter}: {why})")));
            return Err(format!(
                "it reaches no majority of the voters without the active cluster{reasons}"
            ));
        }
        if silences.since_renewal() > Some(wait_of(state) + LATE_MAX) {
            return Err("the silence has lasted so long that an operator may have acted".to_owned());
        }
        let own = (state.mesh.term(), state.mesh.position().revision);
        let voters = &voter_config(state).current;
        check_loss(
            silences.last_named(voters, wait_of(state)),
            own,
            state.mesh.settings().auto_failover_loss,
        )?;
        Ok(turn as u32)
    }

    /// Returns the reason for the audit trail, if this cluster should take over now.
    fn due_reason(&self) -> Option<String> {
        let view = self.ctx.raft.view();
        let state = view.state();
        let Ok(turn) = self.check_candidate(state) else {
            // The obstacle may end because the active cluster returns, and then its renewals need time to arrive.
            self.watch.lock().silences.restart();
            return None;
        };
        let wait = wait_of(state) + TURN * turn;
        let (watch, active) = (self.watch.lock(), state.mesh.active_cluster()?);
        let is_silent = |voter: &Voter| !watch.errors.contains_key(voter) && watch.silences.counted(voter) >= wait;
        let is_due = has_majority(&voter_config(state).current, is_silent)
            || (is_planted("unfenced-region") && is_silent(&self.fencing.own_voter()));
        is_due.then(|| {
            format!(
                "a majority of the voters has not heard {active} for {} s",
                wait.as_secs()
            )
        })
    }

    async fn promote(&self, reason: String) -> Result<(), String> {
        tracing::warn!(reason, "beginning an automatic failover");
        let origin = Origin {
            actor: ACTOR.to_owned(),
            reason,
            ..Origin::system("", self.ctx.raft.node(), self.ctx.clock.wall_ms())
        };
        let deadline = Instant::now() + TURN;
        if is_planted("unfenced-region") {
            return self
                .seize_unchecked(origin, deadline)
                .await
                .map_err(|error| error.to_string());
        }
        let request = TakeOver {
            origin,
            allow_data_loss: true,
            manual: false,
            dry_run: false,
        };
        let why = match self.take_over(request, deadline).await {
            Ok(assessed) => match assessed.map_or_else(Some, |assessment| assessment.refusal) {
                Some(refusal) => refusal.detail(),
                None => return Ok(()),
            },
            Err(error) => error.to_string(),
        };
        tracing::warn!(why, "the automatic failover has failed");
        Err(why)
    }

    /// Returns the first cluster that would take over, or the obstacle of each.
    fn first_successor<'a>(&self, state: &'a State) -> Result<&'a ClusterId, String> {
        check_state(state)?;
        if !self.ctx.raft.status().is_leader() {
            return Err("this cluster's leader does not respond".to_owned());
        }
        let (watch, mut obstacles) = (self.watch.lock(), Vec::new());
        for id in successors(state) {
            let voter = Voter::Cluster(id.clone());
            let failure = watch.failure.as_deref().filter(|_| id == self.ctx.cluster_id());
            let obstacle = match watch.silences.hearing(&voter) {
                Some(hearing) => hearing.obstacle.as_deref().or(failure),
                None => Some(watch.errors.get(&voter).map_or("no contact yet", String::as_str)),
            };
            let Some(obstacle) = obstacle else { return Ok(id) };
            obstacles.push(format!("{id}: {obstacle}"));
        }
        Err(obstacles.join("; "))
    }

    /// Returns the last revision that the voters have heard from the active cluster of this state's term.
    pub(super) fn named_revision(&self, state: &State) -> Option<Revision> {
        let (term, revision) = self.watch.lock().silences.newest_named()?;
        (term == state.mesh.term()).then_some(revision)
    }

    /// Returns `None` for a mesh of one cluster in which it is off.
    pub fn automatic_status(&self) -> Option<AutoFailover> {
        let view = self.ctx.raft.view();
        let (state, wait_s) = (view.state(), wait_of(view.state()).as_secs());
        let (name, detail) = if wait_s == 0 {
            let seized = state.mesh.topology()?.seized.and_then(|at| view.unit(at).ok()?);
            let seized = seized.as_ref().map(|recorded| &recorded.unit);
            match seized
                .filter(|unit| unit.origin.actor == ACTOR && self.ctx.clock.wall_ms() < unit.stamp.wall_ms + SHOWN_MS)
            {
                Some(unit) => (
                    "used",
                    format!(
                        "{} took over after revision {}. Review `mesh replication tail`, then set `replication.auto_failover` again",
                        unit.target.trim_start_matches("cluster/"),
                        unit.parent.revision
                    ),
                ),
                None => ("off", "`replication.auto_failover` is not set".to_owned()),
            }
        } else {
            match self.first_successor(state) {
                Ok(id) => {
                    let turn = successors(state).iter().take_while(|other| **other != id).count() as u64;
                    (
                        "armed",
                        format!("{id} takes over after {} s of silence", wait_s + turn * TURN.as_secs()),
                    )
                }
                Err(why) => ("blocked", why),
            }
        };
        let state = name.to_owned();
        Some(AutoFailover { state, detail })
    }
}
