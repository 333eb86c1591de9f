//! Sends the leader's heartbeats, steps down without a quorum, and gives way if this node is too slow.
//!
//! openraft abandons a heartbeat after its own heartbeat interval, and never deposes a leader that has lost its quorum.
//! So this node sends heartbeats itself, at the configured interval, and steps down by voting for another node.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use openraft::async_runtime::watch::WatchReceiver;
use openraft::raft::VoteRequest;
use openraft::{Instant as _, ServerState};
use parking_lot::Mutex;
use statemachine::NodeId;
use tokio::time::{Instant, sleep};

use crate::consensus::contacts::Contacts;
use crate::consensus::raft::Raft;
use crate::consensus::timing::Timing;
use crate::error::format_ids;
use crate::state::health::disqualifying_alarm;
use crate::state::publish::Publisher;
use crate::types::{NUMBER_MAX, TypeConfig, Vote, log_id};

/// Duration for which the status reports a step-down.
const REPORTED_FOR: Duration = Duration::from_secs(600);

/// Factor that extends the step-down timeout if the leader does not block another node's election.
const STEP_DOWN_EXTENSION: u32 = 5;

/// Time and reason of a step-down.
#[derive(Clone, Debug)]
pub(crate) struct StepDownRecord {
    pub at: Instant,
    pub reason: String,
}

/// This node's leadership.
pub(crate) struct LeaderRole {
    pub own: NodeId,
    pub raft: Raft,
    pub contacts: Arc<Contacts>,
    pub timing: Arc<Timing>,
    pub publisher: Publisher,
    /// The term in which this node started a leadership transfer. openraft accepts no more proposals in that term.
    transfer_term: AtomicU64,
    last_step_down: Mutex<Option<StepDownRecord>>,
}

/// A snapshot of this node's leader state.
struct LeaderState {
    term: u64,
    voters: Vec<u64>,
    /// Time since the last quorum-acknowledged heartbeat was sent. `None` before the first.
    since_quorum_ack: Option<Duration>,
}

impl LeaderRole {
    pub(crate) fn new(own: NodeId, raft: Raft, publisher: Publisher, timing: Arc<Timing>) -> Self {
        Self {
            own,
            raft,
            contacts: timing.contacts.clone(),
            timing,
            publisher,
            transfer_term: AtomicU64::new(0),
            last_step_down: Mutex::new(None),
        }
    }

    fn leadership(&self) -> Option<LeaderState> {
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow_watched();
        if metrics.state != ServerState::Leader {
            return None;
        }
        let voters: Vec<u64> = metrics.membership_config.membership().voter_ids().collect();
        let unanswered = match voters.as_slice() {
            [only] if *only == self.own.0 => Some(Duration::ZERO),
            _ => metrics.last_quorum_acked.map(|at| at.elapsed()),
        };
        Some(LeaderState {
            term: metrics.current_term,
            voters,
            since_quorum_ack: unanswered,
        })
    }

    /// Returns true if this node leads but no majority has confirmed it recently. Another leader may have been elected,
    /// so proposals to this node may never commit.
    pub(crate) fn is_leadership_unconfirmed(&self) -> bool {
        self.leadership()
            .is_some_and(|leadership| !self.is_confirmed(&leadership))
    }

    fn is_confirmed(&self, leadership: &LeaderState) -> bool {
        let after = self.timing.unconfirmed_after();
        leadership.since_quorum_ack.is_some_and(|since| since < after)
    }

    /// Records the start of a leadership transfer.
    pub(crate) fn record_transfer(&self) {
        if let Some(leadership) = self.leadership() {
            self.transfer_term.store(leadership.term, Ordering::Relaxed);
        }
    }

    /// Returns the last step-down, if it was recent.
    pub(crate) fn recent_step_down(&self) -> Option<StepDownRecord> {
        let resigned = self.last_step_down.lock().clone();
        resigned.filter(|resigned| resigned.at.elapsed() < REPORTED_FOR)
    }

    /// Sends heartbeats while this node leads. Runs until the task is aborted.
    pub(crate) async fn run(self: Arc<Self>) {
        // Tracked by this loop, not by the clock alone, so that pending responses are read first after a process stall.
        let mut unconfirmed: Option<(u64, Instant)> = None;
        loop {
            sleep(self.timing.heartbeat_interval()).await;
            let Some(leadership) = self.leadership() else {
                unconfirmed = None;
                continue;
            };
            self.give_way_if_outpaced(&leadership).await;
            self.raft.trigger().heartbeat().await.ok();
            if self.is_confirmed(&leadership) {
                unconfirmed = None;
                continue;
            }
            let since = match unconfirmed {
                Some((term, since)) if term == leadership.term => since,
                _ => unconfirmed.insert((leadership.term, Instant::now())).1,
            };
            if since.elapsed() >= self.step_down_timeout(&leadership) && self.may_step_down(&leadership) {
                let silence = leadership.since_quorum_ack.unwrap_or_else(|| since.elapsed());
                self.step_down(&leadership, silence).await;
                unconfirmed = None;
            }
        }
    }

    /// Transfers leadership to a faster voter. This needs neither this node's disk nor its apply loop. The heartbeats
    /// end with it, so the faster majority elects a leader even if the transfer fails.
    async fn give_way_if_outpaced(&self, leadership: &LeaderState) {
        let own = self.timing.pace.get();
        if statemachine::is_planted("stubborn-sick-leader") {
            return;
        }
        if !own.is_outpaced || self.has_started_transfer(leadership) {
            return;
        }
        let (view, matched) = (
            self.publisher.view(),
            self.raft.metrics().borrow_watched().replication.clone(),
        );
        let rank = |node: &u64| {
            let is_fit = disqualifying_alarm(&view.state().cluster, NodeId(*node)).is_none();
            (is_fit, matched.as_ref().and_then(|all| all.get(node).copied()))
        };
        let Some(to) = self.contacts.faster_successors(&own).into_iter().max_by_key(rank) else {
            return;
        };
        tracing::warn!(to, cause = %own, "too slow to lead: transferring leadership");
        self.timing.pace.record_giving_way();
        self.record_transfer();
        self.raft.trigger().transfer_leader(to).await.ok();
    }

    /// Returns true if this node started a leadership transfer in this term. It then commits nothing more in the term.
    fn has_started_transfer(&self, leadership: &LeaderState) -> bool {
        self.transfer_term.load(Ordering::Relaxed) == leadership.term
    }

    /// Returns how long this node remains leader without quorum confirmation.
    ///
    /// Voters that respond to it deny their votes to other candidates, so it steps down soon if they are too few. If
    /// none responds, the others can elect a leader or are restarting. If enough respond, disks are slow or latency has
    /// just grown, and another leader would do no better.
    fn step_down_timeout(&self, leadership: &LeaderState) -> Duration {
        let responsive = self.contacts.answering();
        let others = leadership
            .voters
            .iter()
            .filter(|node| responsive.contains(node))
            .count();
        let blocks_election =
            (1..leadership.voters.len() / 2).contains(&others) || self.has_started_transfer(leadership);
        self.timing.step_down_after() * if blocks_election { 1 } else { STEP_DOWN_EXTENSION }
    }

    /// Returns true if stepping down may help. A voter that is being rebuilt cannot vote until a leader has caught it
    /// up. If an election needs that vote, this node must remain leader, or the cluster would never have one again.
    fn may_step_down(&self, leadership: &LeaderState) -> bool {
        if statemachine::is_planted("stubborn-leader") || statemachine::is_planted("fixed-timeouts") {
            return false;
        }
        if self.has_started_transfer(leadership) {
            return true;
        }
        let revision = self.publisher.view().position().revision;
        let rebuilding = self.contacts.empty(revision, &self.raft.metrics().borrow_watched());
        let others = leadership.voters.iter().filter(|node| **node != self.own.0);
        let can_vote = others.filter(|node| !rebuilding.contains(node)).count();
        let any_rebuilding = leadership.voters.iter().any(|node| rebuilding.contains(node));
        !any_rebuilding || can_vote > leadership.voters.len() / 2
    }

    /// Steps down by voting for another node in the next term. That node is not notified. The vote counts only if the
    /// node requests it, and its log is then compared as usual.
    async fn step_down(&self, leadership: &LeaderState, silence: Duration) {
        let silence_ms = u64::try_from(silence.as_millis()).unwrap_or(u64::MAX);
        let responsive = self.contacts.answering();
        let others = leadership.voters.iter().filter(|node| **node != self.own.0);
        let silent: Vec<u64> = others
            .clone()
            .copied()
            .filter(|node| !responsive.contains(node))
            .collect();
        let Some(successor) = others.min_by_key(|node| self.contacts.silence(**node).unwrap_or(Duration::MAX)) else {
            return;
        };
        let why = match silent.as_slice() {
            [] => "heartbeats were answered too late".to_owned(),
            silent => format!("no answer from node {}", format_ids(silent)),
        };
        let reason = format!("no majority confirmed it for {silence_ms} ms ({why})");
        tracing::warn!(
            term = leadership.term,
            silence_ms,
            silent = format_ids(&silent),
            "this node steps down as leader: no majority confirms it"
        );
        *self.last_step_down.lock() = Some(StepDownRecord {
            at: Instant::now(),
            reason,
        });
        let mut request = VoteRequest::<TypeConfig>::new(
            Vote::new(leadership.term + 1, *successor),
            Some(log_id(leadership.term + 1, NUMBER_MAX)),
        );
        // Bypasses this leader's own lease.
        request.leadership_transfer_from = Some(Vote::new_committed(leadership.term, self.own.0));
        match self.raft.vote(request).await {
            Ok(response) if response.vote_granted => {}
            Ok(response) => tracing::warn!(vote = %response.vote, "this node could not step down"),
            Err(error) => tracing::warn!(%error, "this node could not step down"),
        }
    }
}
