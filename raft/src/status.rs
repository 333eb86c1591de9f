//! A node's current view of consensus.

pub(crate) mod serving;
mod stall;
mod trouble;
pub(crate) mod watchdog;

use std::collections::BTreeSet;
use std::time::Duration;

use statemachine::NodeId;

use crate::error::{Fatal, Leader};
use crate::state::rebuild::Rebuild;

/// A node's Raft role.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Hash)]
pub enum Role {
    /// Receives the log, does not vote.
    Learner,
    /// Follows a leader, or waits for one.
    Follower,
    /// Asks for votes.
    Candidate,
    /// Leads the cluster.
    Leader,
    /// Stopped, or stopping.
    Stopped,
}

impl Role {
    /// Returns the display name.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Learner => "learner",
            Self::Follower => "follower",
            Self::Candidate => "candidate",
            Self::Leader => "leader",
            Self::Stopped => "stopped",
        }
    }
}

/// One cluster member, as seen by the reporting node.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Member {
    /// Its node id.
    pub node: NodeId,
    /// Address of its node-to-node port, `host:port`.
    pub raft: String,
    /// Its API endpoint, `host:port`.
    pub api: String,
    /// True if it is a voter.
    pub voter: bool,
    /// True if it is a learner that is never promoted.
    pub read_only: bool,
    /// The last log index known to be durable there. Only the leader knows those of others.
    pub matched_index: Option<u64>,
    /// Its lag behind the leader's log, in entries. Only the leader knows it. `None` before first contact.
    pub lag_entries: Option<u64>,
    /// Progress of its rebuild, during which it cannot vote. `None` if it is not being rebuilt. Only the leader knows
    /// the byte counts.
    pub rebuild: Option<Rebuild>,
    /// Time since its last response to the leader; zero for the leader itself. If there is no leader, time since its
    /// last response to this node.
    pub last_contact: Option<Duration>,
    /// Median round trip from this node, over the last seconds.
    pub round_trip: Option<Duration>,
}

/// Quorum health.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Quorum {
    /// Number of voters.
    pub voters: usize,
    /// Number of voters in a majority.
    pub needed: usize,
    /// Number of voters that responded to the leader within the election timeout, including the leader. Zero on a
    /// follower, which cannot know it. If there is no leader, the number that respond to this node, including itself.
    pub reachable: usize,
    /// True if the reporting node believes that the cluster can commit. The leader needs enough reachable voters. Other
    /// nodes need recent contact with a leader that serves reads.
    pub ok: bool,
}

/// A voter change in progress. Until it ends, every commit and election needs a majority of both sets.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct VoterChange {
    /// The old voters.
    pub from: BTreeSet<u64>,
    /// The new voters.
    pub to: BTreeSet<u64>,
}

/// Consensus as this node sees it.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Status {
    /// This node.
    pub node: NodeId,
    /// Its current role.
    pub role: Role,
    /// Current term.
    pub term: u64,
    /// Current leader, if known.
    pub leader: Option<Leader>,
    /// Last index in this node's log.
    pub last_log_index: Option<u64>,
    /// Last log index known to be committed.
    pub committed_index: Option<u64>,
    /// Last log index applied to this node's state.
    pub applied_index: Option<u64>,
    /// Last log index whose effects are durable in the state store.
    pub durable_index: Option<u64>,
    /// Last log index removed from this node's log.
    pub purged_index: Option<u64>,
    /// Members by id.
    pub members: Vec<Member>,
    /// Quorum health.
    pub quorum: Quorum,
    /// The round trip to the nearest majority of the voters; consensus allows for it in its time-outs. `None` before it was
    /// measured.
    pub round_trip: Option<Duration>,
    /// The voter change in progress, if any.
    pub change: Option<VoterChange>,
    /// True if this node knows that the cluster has been initialized.
    pub initialized: bool,
    /// True if this node's log is new and still lacks previously acknowledged entries. The node then neither votes nor
    /// campaigns, so its cluster lacks a vote.
    pub recovering: bool,
    /// Snapshot bytes received so far, while the leader rebuilds this node.
    pub snapshot_received_bytes: Option<u64>,
    /// True once this node has applied the cluster's record of the running process. Until then, a stale copy of the
    /// data directory could be mistaken for it.
    pub start_recorded: bool,
    /// The cause and remedy if nothing can be committed. `None` if `quorum.ok` is set or no cluster exists yet.
    pub trouble: Option<Trouble>,
    /// Set on a leader that cannot commit despite `quorum.ok`, because a voter that it needs is still catching up.
    pub stall: Option<Trouble>,
    /// Set when this node has stopped itself.
    pub fatal: Option<Fatal>,
}

impl Status {
    /// Returns true if there is a leader, and this node has a state, can vote and is introduced. Once all nodes are
    /// ready, the cluster tolerates the loss of any one.
    pub fn is_ready(&self) -> bool {
        self.unready_reason().is_none()
    }

    /// Returns the reason if this node is not [ready](Status::is_ready). The text contains no addresses.
    pub fn unready_reason(&self) -> Option<String> {
        let node = self.node;
        if self.fatal.is_some() {
            return Some(format!("node {node} has stopped itself"));
        }
        if let Some(trouble) = &self.trouble {
            return Some(trouble.reason.clone());
        }
        if self.leader.is_none() || (!self.quorum.ok && self.initialized) {
            return Some("there is no leader".to_owned());
        }
        if self.recovering || self.applied_index.is_none() {
            return Some(format!("node {node} is being rebuilt by its cluster"));
        }
        (!self.start_recorded).then(|| format!("the cluster has not yet recorded the start of node {node}"))
    }

    /// Returns true if this node is the leader.
    pub fn is_leader(&self) -> bool {
        self.role == Role::Leader
    }

    /// Returns true if this node is a read-only node.
    pub fn is_read_only(&self) -> bool {
        self.members
            .iter()
            .any(|member| member.node == self.node && member.read_only)
    }
}

/// Why nothing can be committed now.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Trouble {
    /// The cause, in one line.
    pub reason: String,
    /// The remedy, in one line.
    pub hint: String,
    /// The connection error of a relevant node, if any. It may contain addresses.
    pub error: Option<String>,
}

impl Trouble {
    /// Returns the cause, with the error appended.
    pub fn detail(&self) -> String {
        match &self.error {
            Some(error) => format!("{} ({error})", self.reason),
            None => self.reason.clone(),
        }
    }
}
