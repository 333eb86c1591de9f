//! The emergency promotion, on the candidate's leader. Nothing here needs the active cluster.

use std::collections::BTreeSet;
use std::time::Duration;

use raft::Error;
use statemachine::record::{Config, Voter, VoterConfig};
use statemachine::{
    ClusterId, Command, Conditions, Epoch, Inactivity, Origin, Rejection, Request, Role, Seize, TimelineId, next_epoch,
};
use tokio::time::{Instant, sleep, timeout_at};

use super::assessment::Assessment;
use super::{Failover, automatic, rejection_of};
use crate::fencing::{Bid, Claim, Denial, LEASE, PROMISE, Poll, step_deadline, voter_config};

/// Time without a renewal after which the active cluster is presumed lost. It renews once a second.
pub(super) const SILENCE: Duration = Duration::from_millis(2500);
/// A renewal that arrives later than this after the promotion request proves that the active cluster is alive.
const IN_FLIGHT_GRACE: Duration = Duration::from_millis(500);
/// Pause between polls while promises run out.
const POLL_PAUSE: Duration = Duration::from_millis(500);
/// The longest wait for promises to end.
const WAIT_MAX: Duration = Duration::from_secs(8);
/// The part of the deadline that is kept for the votes, the commit and the response.
const COMMIT_RESERVE: Duration = Duration::from_millis(500);

pub(super) const OLD_ACTIVE_STOPPED: &str = "the old active cluster cannot acknowledge writes";
const APPLY_ACCEPTS: &str = "the cluster's state allows the promotion";

/// An emergency promotion. The caller has checked confirmation, endorsements and retries.
#[derive(Debug, Clone)]
pub struct TakeOver {
    /// The operator, with the idempotency key.
    pub origin: Origin,
    /// True if writes may be cut off.
    pub allow_data_loss: bool,
    /// True if the operator overrides the voters.
    pub manual: bool,
    /// True if nothing may change.
    pub dry_run: bool,
}

/// The party that guarantees that the old active cluster has stopped.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Authority {
    /// The candidate's own vote and a majority of each set.
    Voters(Vec<BTreeSet<Voter>>),
    /// The operator, because the mesh has no lease.
    ManualFencing,
    /// The operator, in place of the voters.
    Override,
}

impl Authority {
    pub fn of(voters: &VoterConfig, candidate: &Voter) -> Self {
        let is_pair = voters.next.is_none() && voters.current.len() == 2 && voters.current.contains(candidate);
        if voters.sets().any(BTreeSet::is_empty) {
            Self::ManualFencing
        } else if is_pair && voters.current.iter().all(|voter| matches!(voter, Voter::Cluster(_))) {
            // Every lease of two voters includes the candidate's promise.
            Self::Voters(Vec::new())
        } else {
            Self::Voters(voters.sets().cloned().collect())
        }
    }
}

/// A promotion that no voter refuses outright.
pub(super) struct Candidacy {
    pub poll: Poll,
    pub authority: Authority,
    /// The time until the last blocking promise expires.
    pub wait: Duration,
}

/// Returns the holder and the age of the newest promise to a rival. A cluster's promise to itself proves no contact.
pub(super) fn newest_promise(poll: &Poll) -> Option<(ClusterId, Duration)> {
    let promises = poll.responders().filter_map(|(voter, reply)| {
        let is_rival = |holder: &ClusterId| *holder != poll.claim.cluster && *voter != Voter::Cluster(holder.clone());
        reply.voter.promise.clone().filter(|(holder, _)| is_rival(holder))
    });
    promises.min_by_key(|(_, age)| *age)
}

fn still_alive(poll: &Poll, active: ClusterId, silence: Duration) -> Rejection {
    Rejection::ActiveStillAlive {
        cluster: poll.claim.cluster.clone(),
        active,
        silent_ms: silence.as_millis() as u64,
        needed_ms: PROMISE.as_millis() as u64,
    }
}

/// Returns the time that a promotion has to wait, `elapsed` after the request.
fn required_wait(poll: &Poll, authority: &Authority, elapsed: Duration) -> Result<Duration, Rejection> {
    for report in poll.responders().filter_map(|(_, reply)| reply.cluster.as_ref()) {
        let is_rival = *authority == Authority::ManualFencing
            && report.role == Role::Active
            && report.claim.term >= poll.claim.term;
        if report.serving || is_rival {
            return Err(still_alive(poll, report.claim.cluster.clone(), Duration::ZERO));
        }
    }
    let promise = newest_promise(poll);
    let is_stale = poll
        .responders()
        .any(|(_, reply)| reply.verdict == Err(Denial::StaleVoters));
    let wait = match authority {
        Authority::Voters(sets) => poll.time_to_quorum(sets).ok_or_else(|| poll.refusal(sets))?,
        // The missed change may have put a lease in force.
        Authority::ManualFencing if is_stale => return Err(poll.refusal(&[])),
        Authority::ManualFencing | Authority::Override => promise
            .as_ref()
            .map_or(Duration::ZERO, |(_, age)| PROMISE.saturating_sub(*age)),
    };
    match promise {
        Some((active, age)) if !wait.is_zero() && age + IN_FLIGHT_GRACE < elapsed => {
            Err(still_alive(poll, active, age))
        }
        Some(_) | None => Ok(wait),
    }
}

impl Failover {
    /// Makes this cluster active, or checks that in a dry run.
    ///
    /// Dropping the future is safe. If votes were cast but no `Seize` follows, the active cluster reclaims the epoch.
    pub async fn take_over(
        &self,
        request: TakeOver,
        deadline: Instant,
    ) -> Result<Result<Assessment, Rejection>, Error> {
        let busy = |_| Error::unavailable("another emergency promotion of this cluster is in progress");
        let _exclusive = match request.dry_run {
            true => None,
            false => Some(timeout_at(deadline, self.takeover.lock()).await.map_err(busy)?),
        };
        self.fencing.confirm_leadership(deadline).await?;
        if let Err(rejection) = self.check_role(&request) {
            return Ok(Err(rejection));
        }
        let mut assessment = Assessment::new(self.ctx.cluster_id(), &self.ctx.raft.view().state().mesh);
        let candidacy = match self.wait_for_promises(&request, deadline).await? {
            Ok(candidacy) => candidacy,
            Err(rejection) => {
                assessment.check_or_reject(OLD_ACTIVE_STOPPED, false, rejection);
                return Ok(Ok(assessment));
            }
        };
        let view = self.ctx.raft.view();
        let lost_lease_ms = self.lost_lease_ms(&candidacy, view.state());
        self.describe_consequences(&mut assessment, &candidacy, view.state(), lost_lease_ms);
        let seize = self.seize_request(
            request.origin,
            &candidacy.poll.claim,
            candidacy.poll.epoch,
            request.manual,
            lost_lease_ms,
        );
        // A vote invalidates the active cluster's epoch, so all checks run before the vote.
        if let Some(refusal) = rejection_of(&statemachine::dry_run(
            view.state(),
            &seize.clone().stamp(view.state().mesh.stamp()),
        )) {
            assessment.check_or_reject(APPLY_ACCEPTS, false, refusal);
        }
        if assessment.preview.loss.is_some() && !request.allow_data_loss && !request.dry_run {
            let refusal = Rejection::DataLossNotAllowed {
                cluster: assessment.to.clone(),
                revision: view.position().revision,
            };
            assessment.check_or_reject("no acknowledged write is lost", false, refusal);
        }
        if !request.dry_run && assessment.refusal.is_none() {
            self.commit(&mut assessment, candidacy, seize, deadline).await?;
        }
        Ok(Ok(assessment))
    }

    fn check_role(&self, request: &TakeOver) -> Result<(), Rejection> {
        let (view, cluster) = (self.ctx.raft.view(), self.ctx.cluster_id().clone());
        // The revisions that an automatic promotion fetches may forbid it.
        if request.origin.actor == automatic::ACTOR && request.origin.is_internal() {
            automatic::check_state(view.state()).map_err(|why| Rejection::InvalidArgument {
                field: Config::AUTO_FAILOVER.to_owned(),
                why: why.to_owned(),
            })?;
        }
        match view.state().role() {
            Role::Empty => Err(view.state().not_active(Inactivity::Empty)),
            Role::Active if self.ctx.raft.may_serve() => Err(Rejection::AlreadyActive { cluster }),
            Role::Active if !request.manual => Err(Rejection::ClusterNotReady {
                rule: "the cluster is not the active one".into(),
                measured: "an active cluster that cannot confirm its role".to_owned(),
                limit: "a passive or fenced one".to_owned(),
                next: format!(
                    "restore contact with the other regions; `mesh replication status --in-cluster {cluster}` shows the next step"
                ),
                cluster,
            }),
            Role::Active | Role::Passive | Role::Fenced => Ok(()),
        }
    }

    /// Polls the voters until no promise blocks the promotion. A request that will not commit waits only for
    /// [`SILENCE`].
    async fn wait_for_promises(
        &self,
        request: &TakeOver,
        deadline: Instant,
    ) -> Result<Result<Candidacy, Rejection>, Error> {
        let started = Instant::now();
        let claim = || self.fencing.claim(self.ctx.raft.view().state());
        let first_claim = claim();
        let mut poll = self.fencing.pre_vote(Bid::Seize, None, deadline).await?;
        // The replies of the first poll may be as old as the request.
        let mut polled = started;
        let has_fetched = !request.dry_run && self.catch_up(&poll, deadline).await;
        // Replication continues during a poll. The voters may have refused for an epoch that has arrived since.
        if has_fetched || claim() != first_claim {
            polled = Instant::now();
            poll = self.fencing.pre_vote(Bid::Seize, Some(&poll), deadline).await?;
        }
        loop {
            let view = self.ctx.raft.view();
            let authority = match request.manual {
                true => Authority::Override,
                false => Authority::of(voter_config(view.state()), &self.fencing.own_voter()),
            };
            let wait = match self
                .check_role(request)
                .and_then(|()| required_wait(&poll, &authority, polled - started))
            {
                Ok(wait) => wait,
                Err(rejection) => return Ok(Err(rejection)),
            };
            let promise = newest_promise(&poll).filter(|(_, age)| *age < PROMISE);
            let is_silent = promise.as_ref().is_none_or(|(_, age)| *age >= SILENCE);
            let commits =
                !request.dry_run && (request.allow_data_loss || super::consequences::is_lossless(&poll, view.state()));
            if wait.is_zero() || (is_silent && !commits) {
                return Ok(Ok(Candidacy { poll, authority, wait }));
            }
            let pause = wait.min(POLL_PAUSE);
            if Instant::now() + pause + COMMIT_RESERVE > deadline.min(started + WAIT_MAX) {
                return Ok(Err(match (promise, authority) {
                    (Some((active, age)), _) => still_alive(&poll, active, age),
                    (None, Authority::Voters(sets)) => poll.refusal(&sets),
                    (None, Authority::ManualFencing | Authority::Override) => poll.refusal(&[]),
                }));
            }
            sleep(pause).await;
            polled = Instant::now();
            poll = self.fencing.pre_vote(Bid::Seize, Some(&poll), deadline).await?;
        }
    }

    /// Fetches from the cluster that is furthest ahead, so that less is cut off. Returns true if it tried.
    async fn catch_up(&self, poll: &Poll, deadline: Instant) -> bool {
        let reports = poll.responders().filter_map(|(_, reply)| reply.cluster.as_ref());
        let furthest = reports.max_by_key(|report| (report.claim.term, report.position.revision));
        let Some(source) =
            furthest.filter(|report| !report.serving && !self.ctx.raft.view().state().mesh.contains(report.position))
        else {
            return false;
        };
        if let Err(why) = self
            .fencing
            .stream
            .catch_up(&source.claim.cluster, deadline.min(step_deadline()))
            .await
        {
            tracing::warn!(source = %source.claim.cluster, why, "cannot catch up before the emergency promotion");
        }
        true
    }

    /// Collects the votes, commits `Seize`, and waits for the first lease.
    async fn commit(
        &self,
        assessment: &mut Assessment,
        candidacy: Candidacy,
        seize: Request,
        deadline: Instant,
    ) -> Result<(), Error> {
        if let Authority::Voters(sets) = &candidacy.authority
            && let Err(refusal) = self.fencing.elect(Bid::Seize, &candidacy.poll, sets, deadline).await?
        {
            assessment.check_or_reject("the voters agree", false, refusal);
            return Ok(());
        }
        if let Some(refusal) = rejection_of(&self.ctx.raft.propose(seize, deadline).await?.outcome) {
            assessment.check_or_reject(APPLY_ACCEPTS, false, refusal);
            return Ok(());
        }
        tracing::warn!(epoch = %candidacy.poll.epoch, "this cluster has taken over by an emergency promotion");
        let lease_wait = deadline
            .saturating_duration_since(Instant::now() + COMMIT_RESERVE)
            .min(LEASE);
        let mut serving = self.ctx.raft.watch_serving();
        if tokio::time::timeout(lease_wait, serving.wait_for(Option::is_some))
            .await
            .is_err()
        {
            assessment
                .add_note("the cluster is active but holds no lease yet; check `mesh replication status`".to_owned());
        }
        Ok(())
    }

    fn seize_request(
        &self,
        origin: Origin,
        claim: &Claim,
        epoch: Epoch,
        manual: bool,
        lost_lease_ms: Option<u64>,
    ) -> Request {
        let random = TimelineId(self.ctx.random_u128());
        let seize = Seize {
            cluster: claim.cluster.clone(),
            epoch,
            timeline: lost_lease_ms.map_or(random, |lease_ms| random.with_lost_lease(lease_ms)),
            from: claim.term,
            voters: claim.version,
            manual,
        };
        Request {
            origin,
            conditions: Conditions::default(),
            command: Command::Seize(seize),
        }
    }

    /// Takes over without a vote. Only planted bugs call it.
    pub(super) async fn seize_unchecked(&self, origin: Origin, deadline: Instant) -> Result<(), Error> {
        let view = self.ctx.raft.view();
        let epoch = next_epoch(
            view.state().mesh.epoch(),
            view.state().mesh.slot_of(self.ctx.cluster_id()),
        );
        let seize = self.seize_request(origin, &self.fencing.claim(view.state()), epoch, true, None);
        self.ctx.raft.propose(seize, deadline).await.map(drop)
    }
}
