//! Messages of fencing and failover.

use std::time::Duration;

use serde::{Deserialize, Serialize};
use statemachine::{ClusterId, Epoch, Hash, Position, Revision, Role, Term};

use super::stream::Item;
use crate::ballot::{Bid, Claim, Denial, VoterHardState};

#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) enum Request {
    Probe(Box<Probe>),
    /// Asks the successor of a planned failover for its [`Readiness`].
    Inspect(Option<Credential>),
    /// Waits briefly until the successor has committed a position.
    Reach(Position),
    /// Asks a voter for its [`Hearing`].
    Hearing,
    /// A leader asks a follower of its own cluster to call the voters. Since 0.5.0.
    TryVoters,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) enum Response {
    Probe(Box<ProbeReply>),
    Inspect(Box<Readiness>),
    /// The digest is that of the latest state, and `None` until the position is committed.
    Reach {
        role: Role,
        digest: Option<Hash>,
    },
    Hearing(Hearing),
    /// True if a majority of the voters has responded to the follower.
    ReachesVoters(bool),
}

/// A voter's last news of the active cluster, for an automatic failover.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct Hearing {
    /// The time since the last request for a renewal or a vote, or since the voter's start.
    pub silence: Duration,
    /// The latest term and revision of a request for a renewal, since that start.
    pub named: Option<(Term, Revision)>,
    /// False if the voter has lost its state.
    pub votes: bool,
    /// From a cluster: the reason why it would not take over.
    pub obstacle: Option<String>,
}

/// A confirmed leader's report to another cluster or to the witness.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct Probe {
    pub cluster: ClusterReport,
    pub voter: VoterReport,
    pub motion: Motion,
    pub hand_over: Option<SignedHandOver>,
}

/// The decision that a probe asks of the voter.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Motion {
    None,
    Renew,
    PreVote(Bid),
    Vote(Bid, Epoch),
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct ProbeReply {
    /// `None` from the witness.
    pub cluster: Option<ClusterReport>,
    pub voter: VoterReport,
    pub verdict: Result<(), Denial>,
    /// From the witness: a hand-over that the prober lacks.
    pub hand_over: Option<SignedHandOver>,
}

/// A cluster's committed state.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct ClusterReport {
    pub claim: Claim,
    pub role: Role,
    pub position: Position,
    /// True if it may acknowledge writes now.
    pub serving: bool,
    /// True if it is fenced because it was recovered or restored.
    pub recovered: bool,
    /// The clusters that a new witness must hear from.
    pub roster: Vec<ClusterId>,
    pub endpoints: Vec<String>,
    /// The highest feature level that all its nodes support.
    pub level: u32,
    pub health: Health,
}

/// The condition of a cluster's nodes.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub(crate) struct Health {
    pub voters: usize,
    pub responding: usize,
    pub alarms: usize,
}

impl Health {
    pub fn is_good(self) -> bool {
        self.responding >= self.voters && self.alarms == 0
    }
}

impl std::fmt::Display for Health {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{} of {} voters, ", self.responding, self.voters)?;
        match self.alarms {
            0 => f.write_str("no alarms"),
            1 => f.write_str("1 alarm"),
            alarms => write!(f, "{alarms} alarms"),
        }
    }
}

/// A voter's ballot, as others may know it.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct VoterReport {
    pub known: VoterHardState,
    /// The active cluster of `known.term`.
    pub active: Option<ClusterId>,
    pub informed: bool,
    /// The holder and the age of its latest promise.
    pub promise: Option<(ClusterId, Duration)>,
}

/// The successor's side of the preflight checks.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct Readiness {
    pub cluster: ClusterReport,
    pub vote: Epoch,
    /// The least free disk space among its voters.
    pub free_bytes: Option<u64>,
    pub wall_ms: u64,
    pub certificate: Option<Validity>,
    /// The result of calling the active cluster.
    pub call_back: Result<(), String>,
    pub credential: Option<Result<(), String>>,
}

/// An operator's credential. It is never printed.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct Credential(#[serde(with = "serde_bytes")] pub Vec<u8>);

impl std::fmt::Debug for Credential {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Credential(..)")
    }
}

/// The unit of a hand-over, signed by a node of the cluster that committed it.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct SignedHandOver {
    pub item: Item,
    pub revision: Revision,
    pub signature: Signature,
}

/// The validity period of a certificate, in seconds since 1970.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Validity {
    /// The first second.
    pub not_before_s: u64,
    /// The last second.
    pub not_after_s: u64,
}

/// A node's signature.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Signature {
    /// The node's certificate and its intermediates, DER, leaf first.
    pub certificates: Vec<Vec<u8>>,
    /// The signature, in the form that audit checkpoints use.
    pub bytes: Vec<u8>,
}
