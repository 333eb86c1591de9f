//! Decides when a node campaigns and when it may grant a vote.

use std::sync::Arc;
use std::time::Duration;

use openraft::ServerState;
use openraft::async_runtime::watch::WatchReceiver;
use openraft::metrics::RaftServerMetrics;
use openraft::raft::TransferLeaderRequest;
use openraft::vote::RaftLeaderId;
use parking_lot::Mutex;
use statemachine::NodeId;
use tokio::time::{Instant, sleep, sleep_until};

use crate::consensus::raft::{Raft, current_leader};
use crate::consensus::recovery::Recovery;
use crate::consensus::timing::Timing;
use crate::net::NetError;
use crate::net::message::Lane;
use crate::net::pool::Pool;
use crate::state::health::{Integrity, disqualifying_alarm};
use crate::types::{StoredMembership, TypeConfig};

/// Poll interval while the node is not allowed to campaign.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// A node counts as leaderless after this long without a leader. An election takes much less.
const LEADERLESS_AFTER: Duration = Duration::from_secs(10);

/// Number of elections that a node skips if it is unfit to lead. It then campaigns anyway, because it may be the only
/// node that can win.
const UNFIT_SKIPPED_ELECTIONS: u32 = 3;

/// Starts this node's election campaigns.
pub(crate) struct Campaign {
    pub raft: Raft,
    pub integrity: Integrity,
    pub recovery: Arc<Recovery>,
    pub timing: Arc<Timing>,
    pub leader_contact: Arc<LeaderContact>,
    pool: Pool,
}

/// Tracks the last contact with a leader and this node's last vote. openraft keeps reporting a dead leader until
/// another node campaigns.
pub(crate) struct LeaderContact {
    times: Mutex<ContactTimes>,
    /// Held while this node votes or campaigns.
    ///
    /// A leader that serves lease reads relies on every follower that has acknowledged it. So a message that arrives
    /// between the last-contact check and the vote must be handled after the vote, which rejects it.
    vote_lock: tokio::sync::Mutex<()>,
}

#[derive(Clone, Copy, PartialEq)]
struct ContactTimes {
    began: Instant,
    leader: Option<Instant>,
    voted: Option<Instant>,
}

impl LeaderContact {
    /// Starts with no leader contact and no vote.
    pub(crate) fn new() -> Self {
        let times = ContactTimes {
            began: Instant::now(),
            leader: None,
            voted: None,
        };
        Self {
            times: Mutex::new(times),
            vote_lock: tokio::sync::Mutex::new(()),
        }
    }

    /// Records contact with a leader, or that this node leads a majority itself.
    pub(crate) fn record_contact(&self) {
        self.times.lock().leader = Some(Instant::now());
    }

    /// Records a vote for a candidate, possibly this node. The candidate gets time to win.
    pub(crate) fn record_vote(&self) {
        self.times.lock().voted = Some(Instant::now());
    }

    /// Takes the vote lock. Hold it from checking [`LeaderContact::has_contact_within`] until openraft has received the
    /// resulting vote or campaign. Also hold it while recording a leader's message.
    pub(crate) async fn lock_votes(&self) -> tokio::sync::MutexGuard<'_, ()> {
        self.vote_lock.lock().await
    }

    /// Returns the time since the last leader contact, or since this node last led a majority.
    pub(crate) fn since_contact(&self) -> Duration {
        let times = self.times.lock();
        times.leader.unwrap_or(times.began).elapsed()
    }

    /// Returns true if this node has had no leader for [`LEADERLESS_AFTER`].
    pub(crate) fn is_leaderless(&self) -> bool {
        self.since_contact() > LEADERLESS_AFTER
    }

    /// Returns true if a leader's lease may still depend on this node.
    pub(crate) fn has_contact_within(&self, period: Duration) -> bool {
        self.times.lock().leader.is_some_and(|at| at.elapsed() < period)
    }

    fn times(&self) -> ContactTimes {
        *self.times.lock()
    }

    /// Returns the earliest start of the next campaign, without the random delay. `None` means immediately: this node
    /// is the only voter.
    fn earliest_campaign(&self, timing: &Timing, is_alone: bool) -> Option<Instant> {
        let times = self.times.lock();
        let last_contact = times.leader.or((!is_alone).then_some(times.began));
        let timeout_at = last_contact.map(|at| at + timing.silence_timeout());
        timeout_at.max(times.voted.map(|at| at + timing.campaign_duration()))
    }
}

impl Campaign {
    pub(crate) fn new(
        raft: Raft,
        soundness: Integrity,
        recovery: Arc<Recovery>,
        timing: Arc<Timing>,
        pool: Pool,
    ) -> Self {
        Self {
            raft,
            integrity: soundness,
            recovery,
            timing,
            leader_contact: Arc::new(LeaderContact::new()),
            pool,
        }
    }

    /// Campaigns whenever the leader has been silent for too long. Runs until the task is aborted.
    pub(crate) async fn run(self: Arc<Self>) {
        let mut metrics = self.raft.server_metrics();
        let mut delay = self.timing.campaign_delay();
        loop {
            let others = other_voters(&metrics.borrow_and_update());
            let Some(others) = others else {
                if metrics.changed().await.is_err() {
                    // openraft has stopped.
                    return;
                }
                continue;
            };
            let from = self.leader_contact.earliest_campaign(&self.timing, others.is_empty());
            if let Some(from) = from
                && !self.is_turn(from, delay).await
            {
                // A leader or a candidate may have called during the wait.
                continue;
            }
            if self.may_campaign(&others) {
                self.start_election().await;
                delay = self.timing.campaign_delay();
            } else {
                sleep(POLL_INTERVAL).await;
            }
        }
    }

    /// Returns true if this node has waited long enough since `from`. Otherwise it first waits for a part of `delay`.
    ///
    /// The first half of the delay outlasts [`Timing::vote_denial_period`]. The second half is patience with a slow
    /// leader, and is left out if the leader cannot be connected to.
    async fn is_turn(&self, from: Instant, delay: Duration) -> bool {
        let halfway = from + delay / 2;
        let end = from + delay;
        if Instant::now() < halfway {
            sleep_until(halfway).await;
            return false;
        }
        if Instant::now() >= end {
            return true;
        }

        let before = self.leader_contact.times();
        if self.is_leader_unreachable(end).await {
            return self.leader_contact.times() == before;
        }
        sleep_until(end).await;
        false
    }

    /// Returns true if a new connection to the leader fails before the deadline, as it does after its process has ended.
    async fn is_leader_unreachable(&self, deadline: Instant) -> bool {
        let Some((leader, Some(endpoint))) = current_leader(&self.raft) else {
            return false;
        };
        let link = self.pool.link(leader, &endpoint, Lane::Control);
        matches!(link.conn(deadline).await, Err(NetError::Unreachable(_)))
    }

    /// Runs a pre-vote, then a real vote if a majority agrees. A leader's message during the pre-vote cancels the
    /// campaign.
    async fn start_election(&self) {
        let _vote_lock = self.leader_contact.lock_votes().await;
        if self.leader_contact.has_contact_within(self.timing.silence_timeout()) {
            return;
        }
        self.leader_contact.record_vote();
        release_lease(&self.raft).await;
        // An error means that the node is stopping.
        self.raft.trigger().elect(true).await.ok();
    }

    /// Returns true if this node may campaign. `others` are the other voters.
    fn may_campaign(&self, others: &[NodeId]) -> bool {
        let Integrity { own, health, publisher } = &self.integrity;
        let view = publisher.view();
        let cluster = &view.state().cluster;
        let fit = |node| disqualifying_alarm(cluster, node).is_none();
        let own = fit(*own) && !health.is_disk_low() && !self.timing.pace.get().is_outpaced;
        let should_defer = !own && others.iter().copied().any(fit);
        let max_deferral = self.timing.election_duration() * UNFIT_SKIPPED_ELECTIONS;
        !self.recovery.is_recovering()
            && self.integrity.corruption().is_none()
            && (!should_defer || self.leader_contact.since_contact() >= max_deferral)
    }
}

/// Returns the other voters, or `None` if this node is the leader or not a voter.
///
/// A voter that is being removed counts until the removal is committed: it may be the only node that has the entry.
fn other_voters(metrics: &RaftServerMetrics<TypeConfig>) -> Option<Vec<NodeId>> {
    let votes_in = |members: &StoredMembership| members.membership().voter_ids().any(|id| id == metrics.id);
    let has_vote = votes_in(&metrics.membership_config) || votes_in(&metrics.committed_membership_config);
    if metrics.state == ServerState::Leader || !has_vote {
        return None;
    }
    let voters = metrics.membership_config.membership().voter_ids();
    Some(voters.filter(|id| *id != metrics.id).map(NodeId).collect())
}

/// Ends the lease that openraft still grants the last leader. It is longer than any lease that this node promises, so
/// callers have to check [`LeaderContact::has_contact_within`] first.
pub(crate) async fn release_lease(raft: &Raft) {
    let vote = raft.metrics().borrow_watched().vote;
    let leader = *vote.leader_id().node_id();
    if vote.committed && leader != *raft.node_id() {
        // Uses openraft's leader transfer message. If the target is another node, it only ends the lease.
        let request = TransferLeaderRequest::<TypeConfig>::new(vote, leader, None);
        raft.handle_transfer_leader(request).await.ok();
    }
}
