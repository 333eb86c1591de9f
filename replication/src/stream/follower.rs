//! The loop that fetches and applies units on the leader of a cluster that is not active.

use std::time::Duration;

use statemachine::{ApplyOutcome, Batch, BatchItem, ClusterId, Epoch, Role, Stamp, cluster};
use statemachine::{
    Backoff,
    codec::{self, Format},
};
use tokio::time::{Instant, sleep};

use super::flow::{self, Credit};
use super::{Interruption, Stream, increment, step_deadline};
use crate::ports::{ExpectedIdentity, Lane};
use crate::remote::CallError;
use crate::wire;
use crate::wire::stream::{Fetch, Item, Request, Response, SeedCause, Tip};

/// Limits of one log entry. A single larger unit gets its own entry.
const BATCH_UNITS_MAX: usize = 64;
const BATCH_BYTES_MAX: usize = 512 << 10;
/// The pause after a failure grows by this step, up to ten steps.
const BACKOFF_STEP: Duration = Duration::from_millis(50);
/// Failures before a link that is down is logged. Every planned failover causes one or two.
const QUIET_FAILURES: u32 = 3;
/// This many gaps or damaged responses within the period lead to a seeding.
const FAULTS_MAX: usize = 3;
const FAULT_PERIOD: Duration = Duration::from_secs(60);
/// Each seeding within this period doubles the pause before the next one.
const SEED_PERIOD: Duration = Duration::from_secs(600);
const SEED_BACKOFF: Backoff = Backoff::from_millis(250, 256_000);

/// Failure of one round.
#[derive(Debug, thiserror::Error)]
pub(super) enum Failure {
    #[error(transparent)]
    Call(#[from] CallError),
    #[error("cannot commit in this cluster: {0}")]
    Raft(#[from] raft::Error),
    /// Units were missing or damaged.
    #[error("{0}")]
    Fault(String),
    #[error("{0}")]
    Other(String),
}

impl Failure {
    pub fn unexpected() -> Self {
        Self::Other("the source sent a response of the wrong kind".to_owned())
    }
}

#[derive(Default)]
struct Session {
    credit: Credit,
    /// Consecutive failures.
    failures: u32,
    /// The active cluster according to the last source.
    referral: Option<ClusterId>,
    faults: Vec<Instant>,
    /// The ends of recent seedings that did not fail for lack of contact.
    seeds: Vec<Instant>,
}

impl Stream {
    pub(super) async fn follow(&self) {
        let mut session = Session::default();
        loop {
            let source = self.choose_source(&mut session);
            tokio::select! {
                biased;
                () = self.wait_for_other_active(&source) => {}
                () = self.run_round(&source, &mut session) => {}
            }
        }
    }

    /// Contacts the configured source without fetching, so that both sides show why this cluster cannot follow it.
    pub(super) async fn check_follow(&self) {
        loop {
            let response = self
                .request(&ExpectedIdentity::AnyCluster, Request::Summary, step_deadline())
                .await;
            if let Err(Failure::Call(CallError::Refused(refusal))) = response {
                self.record_refusal(self.ctx.cluster_id(), &refusal);
            }
            sleep(Duration::from_secs(1)).await;
        }
    }

    fn choose_source(&self, session: &mut Session) -> ExpectedIdentity {
        let view = self.ctx.raft.view();
        let recorded = view.state().mesh.active_cluster().cloned();
        let known = session
            .referral
            .take()
            .or(recorded)
            .filter(|id| id != self.ctx.cluster_id());
        // All recorded endpoints may be out of date, so the configured ones get every third attempt.
        let known = known.filter(|_| self.ctx.follow.is_empty() || session.failures % 3 != 2);
        self.best_source()
            .map(|(id, _)| id)
            .or(known)
            .map_or(ExpectedIdentity::AnyCluster, ExpectedIdentity::Cluster)
    }

    /// Resolves when a cluster other than `source` reports that it is active.
    async fn wait_for_other_active(&self, source: &ExpectedIdentity) {
        let mut observed = self.observed.subscribe();
        let is_other = |(id, role)| role == Role::Active && ExpectedIdentity::Cluster(id) != *source;
        // An empty cluster receives reports from the active one during its first seeding, which must not be cancelled.
        let has_state = self.ctx.raft.view().state().role() != Role::Empty;
        while observed.changed().await.is_ok() && !(has_state && self.best_source().is_some_and(is_other)) {}
    }

    async fn run_round(&self, source: &ExpectedIdentity, session: &mut Session) {
        let requested = self.upstream.lock().reseed;
        let fetched = match requested {
            Some(cause) => Ok(Some(cause)),
            None => self.stream_once(source, session).await,
        };
        let interruption = match fetched {
            Ok(None) => None,
            Ok(Some(cause)) => self.seed_with_backoff(source, cause, session).await.err(),
            Err(Failure::Call(CallError::Refused(refusal))) => Some(Interruption::Refused(refusal)),
            Err(Failure::Fault(why)) => {
                tracing::warn!(why, "replicated units refused");
                increment(&self.counters.faults, 1);
                session.faults.retain(|at| at.elapsed() < FAULT_PERIOD);
                session.faults.push(Instant::now());
                if session.faults.len() >= FAULTS_MAX {
                    session.faults.clear();
                    self.upstream.lock().reseed = Some(SeedCause::Faults);
                }
                Some(Interruption::Down(why))
            }
            Err(failure) => Some(Interruption::Down(failure.to_string())),
        };
        let before = std::mem::replace(&mut self.upstream.lock().interruption, interruption.clone());
        let Some(interruption) = interruption else {
            if std::mem::take(&mut session.failures) > QUIET_FAILURES {
                tracing::info!("replication resumed");
            }
            return;
        };
        let is_new = before.is_none_or(|before| before.link() != interruption.link());
        let is_logged = match interruption {
            Interruption::Down(_) => session.failures == QUIET_FAILURES,
            _ => is_new,
        };
        if is_logged {
            tracing::warn!(why = %interruption, "replication interrupted");
        }
        session.failures = session.failures.saturating_add(1);
        session.credit = Credit::default();
        sleep(BACKOFF_STEP * session.failures.min(10)).await;
    }

    /// Seeds this cluster. The backoff keeps a lasting defect from copying the state in a tight loop.
    async fn seed_with_backoff(
        &self,
        source: &ExpectedIdentity,
        cause: SeedCause,
        session: &mut Session,
    ) -> Result<(), Interruption> {
        session.seeds.retain(|at| at.elapsed() < SEED_PERIOD);
        let pause = SEED_BACKOFF.delay(u32::try_from(session.seeds.len()).unwrap_or(u32::MAX));
        if cause != SeedCause::Requested && session.seeds.last().is_some_and(|at| at.elapsed() < pause) {
            let failed = self
                .interruption()
                .filter(|last| matches!(last, Interruption::SeedFailed(_)));
            return Err(failed.unwrap_or(Interruption::SeedNeeded(cause)));
        }
        let result = self.receive_seed(source, cause).await;
        if matches!(result, Ok(()) | Err(Failure::Fault(_))) {
            session.seeds.push(Instant::now());
            self.upstream.lock().reseed = None;
        }
        result.map_err(|failure| Interruption::SeedFailed(failure.to_string()))
    }

    /// Fetches and applies one response. Returns a cause if the source demands a seeding.
    async fn stream_once(
        &self,
        source: &ExpectedIdentity,
        session: &mut Session,
    ) -> Result<Option<SeedCause>, Failure> {
        let fetch = Fetch {
            wait: true,
            any_node: session.failures > 0,
            ..self.build_fetch(session.credit)
        };
        let (confirmed, own_term) = (fetch.confirm, fetch.term);
        match self.fetch_and_apply(source, fetch, &mut session.credit, None).await? {
            Response::Units { tip, .. } if confirmed => self.unfence(&tip).await.map(|()| None),
            Response::Units { .. } => Ok(None),
            Response::SeedNeeded(cause) => Ok(Some(cause)),
            Response::Elsewhere {
                term,
                active,
                endpoints,
            } if term >= own_term => {
                self.ctx.learn_endpoints(&active, endpoints);
                let why = format!("the source cannot extend this cluster's history, and names {active} as active");
                session.referral = Some(active);
                Err(Failure::Other(why))
            }
            Response::Elsewhere { .. } => Err(Failure::Other("the source is behind this cluster".to_owned())),
            _ => Err(Failure::unexpected()),
        }
    }

    /// Fetches from a cluster until this one has everything that the other had at the first response.
    pub async fn catch_up(&self, from: &ClusterId, deadline: Instant) -> Result<(), String> {
        let (source, mut credit, mut goal) = (ExpectedIdentity::Cluster(from.clone()), Credit::default(), None);
        while goal.is_none_or(|goal| self.ctx.raft.view().position().revision < goal) {
            let response = self
                .fetch_and_apply(&source, self.build_fetch(credit), &mut credit, Some(deadline))
                .await;
            match response.map_err(|failure| failure.to_string())? {
                Response::Units { tip, .. } => goal = goal.or(Some(tip.head)),
                _ => return Err(format!("the history of {from} does not extend this cluster's")),
            }
        }
        Ok(())
    }

    fn build_fetch(&self, credit: Credit) -> Fetch {
        let view = self.ctx.raft.view();
        let mesh = &view.state().mesh;
        Fetch {
            serial: self.new_request_id(),
            term: mesh.term(),
            position: mesh.position(),
            chain: mesh.chain(),
            digest: mesh.digest(),
            vector: mesh
                .version_vector()
                .map(|(id, epoch, sequence)| (id.clone(), epoch, sequence))
                .collect(),
            credit: credit.0,
            wait: false,
            any_node: false,
            confirm: view.state().role() == Role::Fenced,
            endpoints: self.ctx.own_endpoints(),
            tails: view.tails().len() as u32,
        }
    }

    /// Sends a request on the bulk lane. Returns the responding cluster and its response.
    pub(super) async fn request(
        &self,
        source: &ExpectedIdentity,
        request: Request,
        deadline: Instant,
    ) -> Result<(ClusterId, Response), Failure> {
        let frame = self
            .ctx
            .call_leader(source, Lane::Bulk, wire::Request::Stream(request), deadline)
            .await?;
        match (frame.header.cluster, frame.body) {
            (Some(cluster), wire::Response::Stream(response)) => Ok((cluster, response)),
            _ => Err(Failure::unexpected()),
        }
    }

    /// Sends a fetch, and applies the units in its response.
    async fn fetch_and_apply(
        &self,
        source: &ExpectedIdentity,
        fetch: Fetch,
        credit: &mut Credit,
        deadline: Option<Instant>,
    ) -> Result<Response, Failure> {
        let (sent, deadline) = (self.now(), || deadline.unwrap_or_else(step_deadline));
        let (cluster, response) = self
            .request(source, Request::Fetch(Box::new(fetch)), deadline())
            .await?;
        let Response::Units { tip, items } = &response else {
            return Ok(response);
        };
        let received = self.now();
        // The earliest time at which the source can have read its head.
        let read = sent.plus(tip.held).min(received);
        let record = |lag| {
            if tip.active {
                self.upstream
                    .lock()
                    .record_tip(&cluster, tip, read.minus(lag), received);
            }
        };
        record(tip.lag_before);
        if tip.active {
            self.learn_term(tip.term, &cluster);
        }
        if !items.is_empty() {
            increment(&self.counters.received_bytes, items.len());
            let plain = flow::decompress(items).map_err(Failure::Fault)?;
            let items = codec::decode(Format::Link, &plain).map_err(|error| Failure::Fault(error.to_string()))?;
            self.apply(items, tip.level, Some(tip.term.epoch), deadline()).await?;
            record(tip.lag_after);
            credit.adapt(plain.len(), self.now().since(read));
        }
        Ok(response)
    }

    /// Commits units that did not arrive through the stream.
    pub async fn apply_units(&self, items: Vec<Item>, level: u32, deadline: Instant) -> Result<(), String> {
        self.apply(items, level, None, deadline)
            .await
            .map_err(|failure| failure.to_string())
    }

    async fn apply(
        &self,
        items: Vec<Item>,
        level: u32,
        source_epoch: Option<Epoch>,
        deadline: Instant,
    ) -> Result<(), Failure> {
        self.fence_before_superseded_hand_over(&items, source_epoch, deadline)
            .await?;
        let mut items = items.into_iter().peekable();
        while items.peek().is_some() {
            let (mut entries, mut bytes) = (Vec::new(), 0);
            while let Some(Item { unit, chain, digest }) = items.next_if(|item| {
                entries.is_empty() || (entries.len() < BATCH_UNITS_MAX && bytes + item.unit.len() <= BATCH_BYTES_MAX)
            }) {
                bytes += unit.len();
                entries.push(BatchItem::Unit { unit, chain, digest });
            }
            check_outcome(
                &self
                    .ctx
                    .raft
                    .propose_batch(Batch { level, entries }, deadline)
                    .await?
                    .outcome,
            )?;
        }
        Ok(())
    }

    /// Lifts the fence once this cluster has caught up with a source that confirmed that it is serving.
    async fn unfence(&self, tip: &Tip) -> Result<(), Failure> {
        let view = self.ctx.raft.view();
        let state = view.state();
        let caught_up = state.mesh.term() == tip.term && view.position().revision >= tip.head;
        if tip.serving && caught_up && state.cluster.fence().is_some_and(|fence| fence.term <= tip.term) {
            let command = cluster::Command::Unfence {
                stamp: Stamp::default(),
                term: tip.term,
            };
            self.ctx.raft.propose_cluster(command, step_deadline()).await?;
        }
        Ok(())
    }
}

fn check_outcome(outcome: &ApplyOutcome) -> Result<(), Failure> {
    match outcome {
        ApplyOutcome::Recorded(_) | ApplyOutcome::AlreadyApplied => Ok(()),
        ApplyOutcome::Batch(outcomes) => outcomes.iter().try_for_each(check_outcome),
        ApplyOutcome::ReplicationRefused(refused) => Err(Failure::Fault(refused.to_string())),
        ApplyOutcome::Refused(rejection) => Err(Failure::Other(rejection.detail())),
        ApplyOutcome::Cluster(_) | ApplyOutcome::Seed(_) => Err(Failure::unexpected()),
    }
}
