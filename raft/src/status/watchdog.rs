//! Keeps a node's status current, and detects fatal conditions.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use openraft::async_runtime::watch::WatchReceiver;
use openraft::{Instant as _, RaftMetrics, ServerState};
use statemachine::NodeId;
use statemachine::cluster::AlarmKind;
use tokio::sync::watch;
use tokio::time::sleep;

use crate::consensus::campaign::Campaign;
use crate::consensus::contacts::{self, Contacts};
use crate::consensus::lead::LeaderRole;
use crate::consensus::leader_check::LeaderCheck;
use crate::consensus::propose::Proposer;
use crate::consensus::raft::Raft;
use crate::consensus::recovery::Recovery;
use crate::consensus::timing::Timing;
use crate::engine::fatal::FatalLatch;
use crate::error::{Fatal, FatalKind, Leader};
use crate::net::RefusalCode;
use crate::net::pool::Pool;
use crate::net::refused_by::RefusedBy;
use crate::state::machine::StateMachine;
use crate::state::rebuild::Rebuild;
use crate::status::trouble::{self, TroubleLog};
use crate::status::{Member, Quorum, Role, Status, Trouble, VoterChange, stall};
use crate::types::TypeConfig;

/// Minimum interval between status updates.
const PERIOD_MIN: Duration = Duration::from_millis(20);
/// Maximum interval between status updates, which keeps the last-contact times current.
const PERIOD_MAX: Duration = Duration::from_millis(500);

/// A follower reports no quorum after this many times [`Timing::unconfirmed_after`] without leader contact. Above 1,
/// because heartbeats may be late on a busy machine.
const SILENT_LEASES: u32 = 3;

/// The components from which the status is computed.
pub(crate) struct StatusMonitor {
    pub own: NodeId,
    pub raft: Raft,
    pub proposer: Arc<Proposer>,
    pub machine: StateMachine,
    pub pool: Pool,
    pub fatal: FatalLatch,
    pub refused_by: RefusedBy,
    pub recovery: Arc<Recovery>,
    pub campaign: Arc<Campaign>,
    pub lead: Arc<LeaderRole>,
    pub contacts: Arc<Contacts>,
    pub timing: Arc<Timing>,
    pub leader_check: Arc<LeaderCheck>,
}

impl StatusMonitor {
    pub(crate) fn new(proposer: Arc<Proposer>, campaign: Arc<Campaign>, machine: StateMachine, pool: Pool) -> Self {
        Self {
            own: proposer.own,
            raft: proposer.raft.clone(),
            fatal: proposer.fatal.clone(),
            lead: proposer.lead.clone(),
            refused_by: pool.dialer.refused_by.clone(),
            recovery: campaign.recovery.clone(),
            contacts: campaign.timing.contacts.clone(),
            timing: campaign.timing.clone(),
            leader_check: Arc::default(),
            proposer,
            campaign,
            machine,
            pool,
        }
    }

    /// Runs until the task is aborted.
    pub(crate) async fn run(self: Arc<Self>, sender: watch::Sender<Status>) {
        let mut metrics = self.raft.metrics();
        let mut refused_by = self.refused_by.watch();
        let mut members = BTreeSet::new();
        let mut troubles = TroubleLog::default();
        loop {
            let status = self.status();
            if status.is_leader() {
                self.proposer.take_over_clock();
                if status.quorum.ok {
                    self.campaign.leader_contact.record_contact();
                }
            }
            troubles.record(status.trouble.as_ref().or(status.stall.as_ref()));
            let current: BTreeSet<u64> = status.members.iter().map(|m| m.node.0).collect();
            if current != members {
                self.pool.retain(&current);
                members = current;
            }
            self.check_fatal(&status, &refused_by.borrow_and_update());
            sender.send_if_modified(|old| {
                let changed = *old != status;
                *old = status;
                changed
            });
            sleep(PERIOD_MIN).await;
            tokio::select! {
                changed = metrics.changed() => if changed.is_err() {
                    // openraft is gone: shut down, or stopped by an error that `check_fatal` has seen.
                    sleep(PERIOD_MAX).await;
                },
                _ = refused_by.changed() => {}
                () = sleep(PERIOD_MAX) => {}
            }
        }
    }

    /// Returns true if this node has long had no leader. It then accepts a minority's claim that it was removed.
    ///
    /// That happens after a recovery: most members that the node knew are gone, and the cluster continues without it.
    /// This is safe for these reasons:
    ///
    /// - Each claimant has proved by its certificate that it is a known member, and reports committed state.
    /// - Removal is permanent, so a stale copy cannot report it by mistake.
    /// - A node that was wrongly recovered alone cannot stop a live majority, because that majority has a leader.
    /// - Stopping loses no data.
    fn is_leaderless(&self) -> bool {
        self.campaign.leader_contact.is_leaderless()
    }

    /// Records a fatal error if the node must stop.
    fn check_fatal(&self, status: &Status, refused_by: &BTreeMap<u64, RefusalCode>) {
        if self.machine.publisher().view().state().cluster.is_removed(self.own) {
            let detail = "the cluster has removed this node".to_owned();
            self.fatal.set(Fatal::new(FatalKind::Removed, detail));
        }
        // A single node may be out of date, but a majority cannot be wrong.
        let refusers = |code| refused_by.iter().filter(move |(_, found)| **found == code);
        let is_majority = |count: usize| count > 0 && count >= status.quorum.needed.max(1);
        let removed = refusers(RefusalCode::Removed).count();
        if is_majority(removed) || (removed > 0 && self.is_leaderless()) {
            self.fatal
                .set(Fatal::new(FatalKind::Removed, removal_message(refused_by, self.own)));
        }
        // Any number of learners may have missed this node's rebuild.
        let is_learner = |node: u64| status.members.iter().any(|m| m.node.0 == node && !m.voter);
        let stale = refusers(RefusalCode::StaleDirectory);
        let stale = stale.filter(|(node, _)| !is_learner(**node)).count();
        if is_majority(stale) {
            let detail = format!(
                "{stale} nodes report that this data directory is an old copy, or not that of node {}: it lacks \
                 writes that the node has acknowledged. Empty the directory and start the node again; the others rebuild it",
                self.own
            );
            self.fatal.set(Fatal::new(FatalKind::Foreign, detail));
        }
        if let Err(error) = &self.raft.metrics().borrow_watched().running_state
            && !matches!(error, openraft::errors::Fatal::Stopped)
        {
            self.fatal.set(Fatal::new(FatalKind::Internal, error.to_string()));
        }
    }

    /// Computes the current status.
    pub(crate) fn status(&self) -> Status {
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow_watched();
        let max_silence = self.timing.unconfirmed_after();
        // openraft keeps reporting a dead leader.
        let has_contact = self.campaign.leader_contact.since_contact() <= max_silence * SILENT_LEASES;
        let has_leader = metrics.current_leader.is_some() && has_contact;
        let recovering = self.recovery.is_recovering();
        let mut rebuilding = self
            .contacts
            .empty(self.machine.publisher().view().position().revision, &metrics);
        rebuilding.extend(recovering.then_some(self.own.0));
        let members = self.members(&metrics, has_leader, &rebuilding);
        let failing_leader = self.leader_check.failing().filter(|_| has_leader);
        let mut quorum = quorum(&metrics, &members, max_silence, has_leader);
        quorum.ok &= failing_leader.is_none();
        let trouble = (!quorum.ok && !members.is_empty()).then(|| {
            trouble::explain(&trouble::ClusterView {
                own: self.own,
                role: role(&metrics),
                voters: members.iter().filter(|m| m.voter).map(|m| m.node.0).collect(),
                responsive: self.contacts.answering(),
                rebuilding,
                corrupt: self.corrupt_nodes(),
                change: voter_change(&metrics),
                failing_leader,
                errors: members.iter().filter_map(|m| self.contacts.error(m.node.0)).collect(),
                round_trip: self.contacts.round_trip(),
                last_step_down: self.lead.recent_step_down(),
            })
        });
        // A node without a membership cannot look for another leader, so it reports one only while it receives
        // heartbeats.
        let leader = metrics.current_leader.filter(|_| has_contact || !members.is_empty());
        let leader = leader.map(|leader| {
            let endpoint = metrics.membership_config.get_node(&leader);
            Leader {
                node: NodeId(leader),
                api: endpoint.map(|e| e.api.clone()).unwrap_or_default(),
            }
        });
        let (applied, durable) = {
            let view = self.machine.publisher().view();
            (view.applied_index(), self.machine.shared.durable().map(|id| id.index))
        };
        Status {
            node: self.own,
            role: role(&metrics),
            term: metrics.current_term,
            leader,
            last_log_index: metrics.last_log_index,
            committed_index: metrics.cluster_committed.map(|id| id.index),
            applied_index: applied,
            durable_index: durable,
            purged_index: metrics.purged.map(|id| id.index),
            stall: quorum.ok.then(|| stall(&metrics, &members, max_silence)).flatten(),
            initialized: !members.is_empty(),
            members,
            quorum,
            round_trip: Some(self.contacts.round_trip()).filter(|time| !time.is_zero()),
            change: voter_change(&metrics),
            recovering,
            snapshot_received_bytes: *self.machine.shared.received_bytes.lock(),
            trouble,
            start_recorded: self.recovery.is_start_recorded(self.machine.publisher()),
            fatal: self.fatal.get(),
        }
    }
}

/// Builds the removal message: the nodes that reported it, and the remedy.
fn removal_message(refused_by: &BTreeMap<u64, RefusalCode>, own: NodeId) -> String {
    let reporters = refused_by.iter().filter(|(_, code)| **code == RefusalCode::Removed);
    let reporters: Vec<String> = reporters.map(|(node, _)| node.to_string()).collect();
    format!(
        "node {} reports that node {own} was removed from the cluster, by an operator or when the cluster was recovered \
         without it. Its number cannot be reused. To reuse this machine, keep or empty the data directory and \
         join with a new number (`mesh members invite`)",
        reporters.join(", ")
    )
}

impl StatusMonitor {
    /// Returns the nodes with a `CORRUPT` alarm, which do not vote.
    fn corrupt_nodes(&self) -> BTreeSet<u64> {
        let view = self.machine.publisher().view();
        let nodes = self.contacts.answering().into_iter().chain([self.own.0]);
        let has_alarm = |node: &u64| view.state().cluster.has_alarm(NodeId(*node), AlarmKind::Corrupt);
        nodes.filter(has_alarm).collect()
    }

    /// Builds the member list. `has_leader` is true after recent leader contact: then only the leader reports last
    /// contacts. Otherwise each node reports its own probes. `rebuilding` holds the nodes that are being rebuilt.
    fn members(&self, metrics: &RaftMetrics<TypeConfig>, has_leader: bool, rebuilding: &BTreeSet<u64>) -> Vec<Member> {
        let membership = metrics.membership_config.membership();
        let voters: BTreeSet<u64> = membership.voter_ids().collect();
        let leads = metrics.state == ServerState::Leader;
        let is_settled = metrics
            .cluster_committed
            .is_some_and(|id| *id.leader_id == metrics.current_term);
        let view = self.machine.publisher().view();
        let members = membership.nodes().map(|(id, endpoint)| {
            let own = *id == metrics.id;
            let matched = metrics.replication.as_ref().and_then(|r| r.get(id)).copied().flatten();
            let matched_index = if own {
                metrics.last_log_index
            } else {
                matched.map(|m| m.index)
            };
            let lag_entries = match (leads, metrics.last_log_index, matched_index) {
                (true, Some(last), Some(matched)) => Some(last.saturating_sub(matched)),
                _ => None,
            };
            let last_ack = metrics.heartbeat.as_ref().and_then(|h| h.get(id)).copied().flatten();
            // A responding follower shares some entry with its leader, except at the very start of a term.
            let lost_its_log = leads && !own && last_ack.is_some() && matched.is_none() && is_settled;
            let last_contact = match (leads, own) {
                (true, false) => last_ack.map(|at| at.elapsed()),
                (false, false) if !has_leader => self.contacts.silence(*id),
                (false, _) if has_leader => None,
                (_, _) => Some(Duration::ZERO),
            };
            Member {
                node: NodeId(*id),
                raft: endpoint.raft.clone(),
                api: endpoint.api.clone(),
                voter: voters.contains(id),
                // A recovery makes its survivor a voter, whatever it was before.
                read_only: !voters.contains(id) && view.state().cluster.is_read_only(NodeId(*id)),
                matched_index: matched_index.filter(|_| leads || own),
                lag_entries,
                rebuild: match self.machine.shared.rebuilds.progress(*id).filter(|_| leads) {
                    None => (rebuilding.contains(id) || lost_its_log).then(Rebuild::default),
                    sent => sent,
                },
                last_contact,
                round_trip: self.contacts.round_trip_to(*id),
            }
        });
        members.collect()
    }
}

fn role(metrics: &RaftMetrics<TypeConfig>) -> Role {
    if metrics.running_state.is_err() {
        return Role::Stopped;
    }
    match metrics.state {
        ServerState::Learner => Role::Learner,
        ServerState::Follower => Role::Follower,
        ServerState::Candidate => Role::Candidate,
        ServerState::Leader => Role::Leader,
        ServerState::Shutdown => Role::Stopped,
    }
}

fn voter_change(metrics: &RaftMetrics<TypeConfig>) -> Option<VoterChange> {
    match metrics.membership_config.membership().get_joint_config().as_slice() {
        [from, .., to] => Some(VoterChange {
            from: from.clone(),
            to: to.clone(),
        }),
        [_] | [] => None,
    }
}

fn responsive_members(members: &[Member], max_silence: Duration) -> BTreeSet<u64> {
    let is_recent = |member: &&Member| member.last_contact.is_some_and(|since| since <= max_silence);
    members.iter().filter(is_recent).map(|member| member.node.0).collect()
}

fn stall(metrics: &RaftMetrics<TypeConfig>, members: &[Member], max_silence: Duration) -> Option<Trouble> {
    let leads = metrics.state == ServerState::Leader;
    let committed = metrics.cluster_committed.or(metrics.last_applied).filter(|_| leads)?;
    let sets = metrics.membership_config.membership().get_joint_config();
    stall::explain(
        sets,
        members,
        &responsive_members(members, max_silence),
        committed.index,
    )
}

/// Computes quorum health. A voter does not count if its last response to the leader is older than `max_silence`.
/// `has_leader` is true after recent leader contact.
fn quorum(metrics: &RaftMetrics<TypeConfig>, members: &[Member], max_silence: Duration, has_leader: bool) -> Quorum {
    let leads = metrics.state == ServerState::Leader;
    // Without a leader, members are probed once a second.
    let max_silence = if leads { max_silence } else { contacts::SILENT_AFTER };
    let fresh = responsive_members(members, max_silence);
    let configs = metrics.membership_config.membership().get_joint_config();
    // During a change, a majority of each set is needed.
    let ok_in_all = !configs.is_empty()
        && configs
            .iter()
            .all(|set| set.intersection(&fresh).count() > set.len() / 2);
    let voters = members.iter().filter(|m| m.voter).count();
    Quorum {
        voters,
        needed: if voters == 0 { 0 } else { voters / 2 + 1 },
        reachable: members.iter().filter(|m| m.voter && fresh.contains(&m.node.0)).count(),
        // A node without a membership cannot know.
        ok: if leads { ok_in_all } else { has_leader && voters > 0 },
    }
}
