//! Staying the leader, and stepping down.
//!
//! openraft gives a heartbeat up after its own heartbeat interval, and keeps a leader in office that no majority confirms.
//! So this node sends its heartbeats itself, at the configured interval, and steps down by voting for another node.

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
use crate::error::listed;
use crate::runtime::safeguards::{Safeguard, Safeguards};
use crate::state::publish::Publisher;
use crate::types::{NUMBER_MAX, TypeConfig, Vote, log_id};

/// For how long a node tells that it gave its leadership up.
const TOLD_FOR: Duration = Duration::from_secs(600);

/// A leader that keeps no other from being elected stays unconfirmed for so many times longer.
const PATIENCE: u32 = 5;

/// A leadership that this node gave up.
#[derive(Clone, Debug)]
pub(crate) struct Resignation {
    pub at: Instant,
    pub reason: String,
}

/// This node's leadership.
pub(crate) struct Lead {
    pub own: NodeId,
    pub raft: Raft,
    pub contacts: Arc<Contacts>,
    pub timing: Arc<Timing>,
    pub safeguards: Arc<Safeguards>,
    pub publisher: Publisher,
    /// The term in which leadership was offered to another node. openraft takes no proposal any more in that term.
    offered_in: AtomicU64,
    resigned: Mutex<Option<Resignation>>,
}

/// This node's leadership at one moment.
struct Office {
    term: u64,
    voters: Vec<u64>,
    /// Time since the last heartbeat that a majority answered was sent; `None` before the first.
    unanswered: Option<Duration>,
}

impl Lead {
    pub(crate) fn new(own: NodeId, raft: Raft, publisher: Publisher, timing: Arc<Timing>) -> Self {
        Self {
            own,
            raft,
            contacts: timing.contacts.clone(),
            safeguards: timing.safeguards.clone(),
            timing,
            publisher,
            offered_in: AtomicU64::new(0),
            resigned: Mutex::new(None),
        }
    }

    fn office(&self) -> Option<Office> {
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
        Some(Office {
            term: metrics.current_term,
            voters,
            unanswered,
        })
    }

    /// Returns true if this node leads and no majority has confirmed it recently. Another leader may have been elected then,
    /// and proposals to this node may never be committed.
    pub(crate) fn is_unconfirmed(&self) -> bool {
        self.office().is_some_and(|office| !self.confirms(&office))
    }

    fn confirms(&self, office: &Office) -> bool {
        let after = self.timing.unconfirmed_after();
        office.unanswered.is_some_and(|since| since < after)
    }

    /// Notes that leadership was offered to another node.
    pub(crate) fn offered(&self) {
        if let Some(office) = self.office() {
            self.offered_in.store(office.term, Ordering::Relaxed);
        }
    }

    /// The last leadership that this node gave up, if that is not long ago.
    pub(crate) fn resignation(&self) -> Option<Resignation> {
        let resigned = self.resigned.lock().clone();
        resigned.filter(|resigned| resigned.at.elapsed() < TOLD_FOR)
    }

    /// Sends heartbeats while this node leads, until the task is ended.
    pub(crate) async fn run(self: Arc<Self>) {
        // Noted by this loop and not by the clock alone: after a stall of the process answers are read first.
        let mut unconfirmed: Option<(u64, Instant)> = None;
        loop {
            sleep(self.timing.heartbeat()).await;
            let Some(office) = self.office() else {
                unconfirmed = None;
                continue;
            };
            self.raft.trigger().heartbeat().await.ok();
            if self.confirms(&office) {
                unconfirmed = None;
                continue;
            }
            let since = match unconfirmed {
                Some((term, since)) if term == office.term => since,
                _ => unconfirmed.insert((office.term, Instant::now())).1,
            };
            if since.elapsed() >= self.patience(&office) && self.may_step_down(&office) {
                let silence = office.unanswered.unwrap_or_else(|| since.elapsed());
                self.step_down(&office, silence).await;
                unconfirmed = None;
            }
        }
    }

    /// Returns true if this node offered its leadership to another one in this term. It commits nothing more in it then.
    fn has_offered(&self, office: &Office) -> bool {
        self.offered_in.load(Ordering::Relaxed) == office.term
    }

    /// For how long this node stays the leader while no majority confirms it.
    ///
    /// Voters that answer it wait for it, so if they are too few it steps down soon. If none answers, the others are free to
    /// elect a leader, or are just being restarted. If enough answer, their disks are slow or the distance has just grown, and
    /// another leader would fare no better.
    fn patience(&self, office: &Office) -> Duration {
        let answering = self.contacts.answering();
        let others = office.voters.iter().filter(|node| answering.contains(node)).count();
        let is_in_the_way = (1..office.voters.len() / 2).contains(&others) || self.has_offered(office);
        self.timing.step_down_after() * if is_in_the_way { 1 } else { PATIENCE }
    }

    /// Returns true if stepping down may help. A voter that is being rebuilt has no vote until a leader has brought it up to
    /// date: if the others cannot elect a leader without it, this node has to stay, or there would be none for good.
    fn may_step_down(&self, office: &Office) -> bool {
        if !self.safeguards.has(Safeguard::StepDown) {
            return false;
        }
        if self.has_offered(office) {
            return true;
        }
        let rebuilt = self.contacts.empty(self.publisher.view().position().revision);
        let others = office.voters.iter().filter(|node| **node != self.own.0);
        let can_vote = others.filter(|node| !rebuilt.contains(node)).count();
        let is_rebuilt = office.voters.iter().any(|node| rebuilt.contains(node));
        !is_rebuilt || can_vote > office.voters.len() / 2
    }

    /// Votes for another node in the next term. That node learns nothing of it: the vote counts only if it asks for it, and
    /// its log is then compared as always.
    async fn step_down(&self, office: &Office, silence: Duration) {
        let silence_ms = u64::try_from(silence.as_millis()).unwrap_or(u64::MAX);
        let answering = self.contacts.answering();
        let others = office.voters.iter().filter(|node| **node != self.own.0);
        let silent: Vec<u64> = others
            .clone()
            .copied()
            .filter(|node| !answering.contains(node))
            .collect();
        let Some(heir) = others.min_by_key(|node| self.contacts.silence(**node).unwrap_or(Duration::MAX)) else {
            return;
        };
        let why = match silent.as_slice() {
            [] => "heartbeats were answered too late".to_owned(),
            silent => format!("no answer from node {}", listed(silent)),
        };
        let reason = format!("no majority confirmed it for {silence_ms} ms ({why})");
        tracing::warn!(
            term = office.term,
            silence_ms,
            silent = listed(&silent),
            "this node steps down as leader: no majority confirms it"
        );
        *self.resigned.lock() = Some(Resignation {
            at: Instant::now(),
            reason,
        });
        let mut request = VoteRequest::<TypeConfig>::new(
            Vote::new(office.term + 1, *heir),
            Some(log_id(office.term + 1, NUMBER_MAX)),
        );
        // Its own lease does not bind a leader that steps down.
        request.leadership_transfer = true;
        match self.raft.vote(request).await {
            Ok(answer) if answer.vote_granted => {}
            Ok(answer) => tracing::warn!(vote = %answer.vote, "this node could not step down"),
            Err(error) => tracing::warn!(%error, "this node could not step down"),
        }
    }
}
