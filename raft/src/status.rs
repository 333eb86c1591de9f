//! What a node knows of its cluster's consensus at the moment.

pub(crate) mod serving;
mod stall;
mod trouble;
pub(crate) mod watchdog;

use std::collections::BTreeSet;
use std::time::Duration;

use statemachine::NodeId;

use crate::error::{Fatal, Leader};
use crate::state::rebuild::Rebuild;

/// What a node is to its cluster.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Hash)]
pub enum Role {
    /// Receives the log, does not vote.
    Learner,
    /// Follows a leader, or waits for one.
    Follower,
    /// Asks for votes.
    Candidate,
    /// Leads.
    Leader,
    /// Stopped, or stopping.
    Stopped,
}

impl Role {
    /// The word shown to people.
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

/// One member of the cluster, as the answering node sees it.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Member {
    /// Its node id.
    pub node: NodeId,
    /// Address of its node-to-node port, `host:port`.
    pub raft: String,
    /// Its API endpoint, `host:port`.
    pub api: String,
    /// Whether it votes.
    pub voter: bool,
    /// The last log index known to be durable there. Only the leader knows those of others.
    pub matched_index: Option<u64>,
    /// Entries it is behind the leader's log. Only the leader knows; `None` before first contact.
    pub lag_entries: Option<u64>,
    /// Progress of its rebuilding, until which it has no vote. `None` if it is not being rebuilt. Only the leader knows
    /// the bytes.
    pub rebuild: Option<Rebuild>,
    /// Time since it last answered the leader, as the leader knows; zero for the leader itself. If there is no leader,
    /// time since it last answered this node.
    pub last_contact: Option<Duration>,
    /// Median round trip from this node, over the last seconds.
    pub round_trip: Option<Duration>,
}

/// Whether enough voters answer.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Quorum {
    /// How many vote.
    pub voters: usize,
    /// How many have to agree.
    pub needed: usize,
    /// How many answered the leader within the election timeout, itself included. On a follower:
    /// zero, as it cannot know. If there is no leader: how many answer this node, itself included.
    pub reachable: usize,
    /// Whether the answering node believes that the cluster can commit: on the leader, that
    /// enough are reachable; on others, that there is a leader which they have heard from lately and which serves.
    pub ok: bool,
}

/// A change of the voters that is not through. Until it is, a majority of both sets is needed for everything.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct VoterChange {
    /// Who voted before.
    pub from: BTreeSet<u64>,
    /// Who will vote.
    pub to: BTreeSet<u64>,
}

/// Consensus as this node sees it.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Status {
    /// This node.
    pub node: NodeId,
    /// What it is at the moment.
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
    /// Whether enough voters answer.
    pub quorum: Quorum,
    /// The round trip to the nearest majority of the voters; consensus allows for it in its time-outs. `None` before it was
    /// measured.
    pub round_trip: Option<Duration>,
    /// A change of the voters that is under way, if any.
    pub change: Option<VoterChange>,
    /// Whether the cluster has been initialised, as far as this node knows.
    pub initialized: bool,
    /// Whether this node's log is new and does not hold yet what was acknowledged before it: until
    /// it does, the node neither votes nor campaigns, and its cluster lacks a vote.
    pub recovering: bool,
    /// Bytes of a snapshot that have arrived here, while the leader rebuilds this node.
    pub arriving_bytes: Option<u64>,
    /// Whether the cluster knows, and this node knows that it does, of the process that runs now: until then an old copy
    /// of the data directory could still be taken for it.
    pub introduced: bool,
    /// Why nothing can be committed, and what to do; `None` as long as `quorum.ok`, and before there is a cluster.
    pub trouble: Option<Trouble>,
    /// Set on a leader that cannot commit despite `quorum.ok`, because a voter that it needs is still catching up.
    pub stall: Option<Trouble>,
    /// Set when this node has stopped itself.
    pub fatal: Option<Fatal>,
}

impl Status {
    /// Whether there is a leader, and this node has a state to show, a vote to give, and is known for what it is: whoever
    /// waits for all nodes to be ready may lose any one of them.
    pub fn is_ready(&self) -> bool {
        self.unready().is_none()
    }

    /// Why this node is not [ready](Status::is_ready), if so. Names no addresses.
    pub fn unready(&self) -> Option<String> {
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
        (!self.introduced).then(|| format!("the cluster does not know yet that node {node} was started"))
    }

    /// Whether this node leads.
    pub fn is_leader(&self) -> bool {
        self.role == Role::Leader
    }
}

/// Why nothing can be committed now.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Trouble {
    /// The cause, in one line.
    pub reason: String,
    /// The remedy, in one line.
    pub hint: String,
    /// The error of an attempt to reach a node that matters here, if any. It may name addresses.
    pub error: Option<String>,
}

impl Trouble {
    /// The cause, with the error.
    pub fn detail(&self) -> String {
        match &self.error {
            Some(error) => format!("{} ({error})", self.reason),
            None => self.reason.clone(),
        }
    }
}
