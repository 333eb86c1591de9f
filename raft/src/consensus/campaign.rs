//! When a node asks for votes, and when it may give its own.

use std::sync::Arc;
use std::time::Duration;

use openraft::ServerState;
use openraft::async_runtime::watch::WatchReceiver;
use openraft::metrics::RaftServerMetrics;
use openraft::raft::TransferLeaderRequest;
use openraft::vote::RaftLeaderId;
use parking_lot::Mutex;
use statemachine::NodeId;
use tokio::time::{Instant, sleep};

use crate::consensus::raft::Raft;
use crate::consensus::recovery::Recovery;
use crate::consensus::timing::Timing;
use crate::state::health::{Soundness, unfit_to_lead};
use crate::types::{StoredMembership, TypeConfig};

/// Between two looks at whether a node that may not campaign now may do so.
const LOOK_AGAIN: Duration = Duration::from_millis(100);

/// A node that is unfit to lead skips this many elections, and then campaigns all the same: it may be the only one that can
/// win.
const UNFIT_WAITS: u32 = 3;

/// What decides whether this node campaigns.
pub(crate) struct Campaign {
    pub raft: Raft,
    pub soundness: Soundness,
    pub recovery: Arc<Recovery>,
    pub timing: Arc<Timing>,
    pub heard: Arc<Heard>,
}

/// When a leader was heard from last, and when this node voted. openraft goes on naming a leader that is gone until another
/// node campaigns.
pub(crate) struct Heard {
    times: Mutex<Times>,
    /// Held while this node votes or campaigns.
    ///
    /// A leader that reads by its lease counts on every follower that has answered it. So a message that arrives between the
    /// look at the last one and the vote has to be handled after the vote, which refuses it.
    ballot: tokio::sync::Mutex<()>,
}

#[derive(Clone, Copy)]
struct Times {
    began: Instant,
    leader: Option<Instant>,
    voted: Option<Instant>,
}

impl Heard {
    /// Nothing was heard yet.
    pub(crate) fn new() -> Self {
        let times = Times {
            began: Instant::now(),
            leader: None,
            voted: None,
        };
        Self {
            times: Mutex::new(times),
            ballot: tokio::sync::Mutex::new(()),
        }
    }

    /// Notes that a leader was heard from, or that this node itself leads a majority.
    pub(crate) fn note(&self) {
        self.times.lock().leader = Some(Instant::now());
    }

    /// Notes that this node voted for a candidate, perhaps itself, which gets its time to win.
    pub(crate) fn note_vote(&self) {
        self.times.lock().voted = Some(Instant::now());
    }

    /// To be held from a look at [`Heard::is_loyal`] until openraft has the vote or the campaign that follows from it, and
    /// while a message of a leader is noted.
    pub(crate) async fn ballot(&self) -> tokio::sync::MutexGuard<'_, ()> {
        self.ballot.lock().await
    }

    /// Time since a leader was heard from, or this node itself led a majority.
    pub(crate) fn silence(&self) -> Duration {
        let times = self.times.lock();
        times.leader.unwrap_or(times.began).elapsed()
    }

    /// Returns whether a leader that was heard from may still count on this node.
    pub(crate) fn is_loyal(&self, loyalty: Duration) -> bool {
        self.times.lock().leader.is_some_and(|at| at.elapsed() < loyalty)
    }

    /// The earliest time of the next campaign, without its random delay. `None`: at once, since this node is the only voter.
    fn campaign_from(&self, timing: &Timing, is_alone: bool) -> Option<Instant> {
        let times = self.times.lock();
        let heard = times.leader.or((!is_alone).then_some(times.began));
        let silent = heard.map(|at| at + timing.silence());
        silent.max(times.voted.map(|at| at + timing.campaign()))
    }
}

impl Campaign {
    pub(crate) fn new(raft: Raft, soundness: Soundness, recovery: Arc<Recovery>, timing: Arc<Timing>) -> Self {
        Self {
            raft,
            soundness,
            recovery,
            timing,
            heard: Arc::new(Heard::new()),
        }
    }

    /// Campaigns whenever no leader was heard from for long enough, until the task is ended.
    pub(crate) async fn run(self: Arc<Self>) {
        let mut standing = self.raft.server_metrics();
        let mut delay = self.timing.campaign_delay();
        loop {
            let others = others(&standing.borrow_and_update());
            let Some(others) = others else {
                if standing.changed().await.is_err() {
                    // openraft has stopped.
                    return;
                }
                continue;
            };
            let from = self.heard.campaign_from(&self.timing, others.is_empty());
            let wait = from.map(|from| (from + delay).saturating_duration_since(Instant::now()));
            if let Some(wait) = wait.filter(|wait| !wait.is_zero()) {
                sleep(wait).await;
            } else if self.may_campaign(&others) {
                self.begin().await;
                delay = self.timing.campaign_delay();
            } else {
                sleep(LOOK_AGAIN).await;
            }
        }
    }

    /// Asks the others whether they would vote for this node, and for their votes if a majority would. A message of a leader
    /// that comes before they have answered ends the campaign.
    async fn begin(&self) {
        let _ballot = self.heard.ballot().await;
        if self.heard.is_loyal(self.timing.silence()) {
            return;
        }
        self.heard.note_vote();
        release_lease(&self.raft).await;
        // An error means that the node is stopping.
        self.raft.trigger().elect(true).await.ok();
    }

    /// Returns true if this node may ask for votes. `others`: the other voters.
    fn may_campaign(&self, others: &[NodeId]) -> bool {
        let Soundness { own, health, publisher } = &self.soundness;
        let view = publisher.view();
        let cluster = &view.state().cluster;
        let fit = |node| unfit_to_lead(cluster, node).is_none();
        let own = fit(*own) && !health.is_short();
        let leaves_it = !own && others.iter().copied().any(fit);
        let patience = self.timing.election() * UNFIT_WAITS;
        !self.recovery.is_recovering()
            && self.soundness.corrupt().is_none()
            && (!leaves_it || self.heard.silence() >= patience)
    }
}

/// The other voters; `None` if this node leads or has no vote.
///
/// A voter that is being removed counts until that is committed: it may be the only one that has the entry.
fn others(metrics: &RaftServerMetrics<TypeConfig>) -> Option<Vec<NodeId>> {
    let votes_in = |members: &StoredMembership| members.membership().voter_ids().any(|id| id == metrics.id);
    let has_vote = votes_in(&metrics.membership_config) || votes_in(&metrics.committed_membership_config);
    if metrics.state == ServerState::Leader || !has_vote {
        return None;
    }
    let voters = metrics.membership_config.membership().voter_ids();
    Some(voters.filter(|id| *id != metrics.id).map(NodeId).collect())
}

/// Ends the lease that openraft still grants the last leader. It is longer than any lease that this node promises, so
/// callers have to check [`Heard::is_loyal`] first.
pub(crate) async fn release_lease(raft: &Raft) {
    let vote = raft.metrics().borrow_watched().vote;
    let leader = *vote.leader_id().node_id();
    if vote.committed && leader != *raft.node_id() {
        // openraft's message for a leader that hands over: if another node is to take over, it only ends the lease.
        let over = TransferLeaderRequest::<TypeConfig>::new(vote, leader, None);
        raft.handle_transfer_leader(over).await.ok();
    }
}
