//! The history of a run: all operations and events, in one total order.

use std::{collections::BTreeMap, fmt, sync::Arc, time::Duration};

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use statemachine::{Hash, NodeId, RecordedUnit, Revision, audit};

use super::clock;

/// A client's request.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Call {
    /// Registers a peer.
    Register(String),
    /// Deregisters a peer.
    Deregister(String),
    /// Writes a unique value to a label of a peer. If an ETag is given, the write is conditional on it.
    Write {
        /// The peer.
        peer: String,
        /// The ETag that the client read before.
        if_match: Option<String>,
    },
    /// Cordons a peer.
    Cordon(String),
    /// Uncordons a peer.
    Uncordon(String),
    /// Starts the drain of a peer.
    Drain(String),
    /// Undoes the drain of a peer.
    Undrain(String),
    /// Reads a peer, linearizably.
    Read(String),
    /// Reads a peer from one node's local state.
    ReadLocal(String),
}

impl fmt::Display for Call {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Register(peer) => write!(f, "register {peer}"),
            Self::Deregister(peer) => write!(f, "deregister {peer}"),
            Self::Write { peer, if_match: None } => write!(f, "write {peer}"),
            Self::Write {
                peer,
                if_match: Some(_),
            } => write!(f, "write-if-match {peer}"),
            Self::Cordon(peer) => write!(f, "cordon {peer}"),
            Self::Uncordon(peer) => write!(f, "uncordon {peer}"),
            Self::Drain(peer) => write!(f, "drain {peer}"),
            Self::Undrain(peer) => write!(f, "undrain {peer}"),
            Self::Read(peer) => write!(f, "read {peer}"),
            Self::ReadLocal(peer) => write!(f, "read-local {peer}"),
        }
    }
}

/// A peer as a read saw it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PeerSnapshot {
    /// Version of the record.
    pub version: u64,
    /// ETag of the record.
    pub etag: String,
    /// The value of the register label.
    pub value: Option<String>,
    /// The status.
    pub status: String,
}

/// The outcome of an operation, as its client knows it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Outcome {
    /// It took effect at this revision. Includes the audit chain after it, if the response had one.
    Applied(Revision, Option<Hash>),
    /// A retry, recorded at `at`, of an attempt that was decided at `of`.
    Replayed {
        /// The revision of the retry.
        at: Revision,
        /// The revision of the first attempt.
        of: Revision,
    },
    /// It was rejected with this code. Includes the revision, if the response had one.
    Rejected(Option<Revision>, String),
    /// The result of a read: the revision, the audit chain after it if known, and the peer.
    Seen(Revision, Option<Hash>, Option<PeerSnapshot>),
    /// It certainly did not and will not take effect.
    Failed(String),
    /// It may have taken effect, or may yet.
    Unknown(String),
}

impl Outcome {
    /// Returns true if the cluster gave a definite response.
    #[must_use]
    pub fn is_acknowledged(&self) -> bool {
        match self {
            Self::Applied(..) | Self::Replayed { .. } | Self::Rejected(..) | Self::Seen(..) => true,
            Self::Failed(_) | Self::Unknown(_) => false,
        }
    }
}

impl fmt::Display for Outcome {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Applied(revision, _) => write!(f, "applied at {revision}"),
            Self::Replayed { at, of } => write!(f, "replayed at {at}, of {of}"),
            Self::Rejected(Some(revision), code) => write!(f, "rejected at {revision}: {code}"),
            Self::Rejected(None, code) => write!(f, "rejected: {code}"),
            Self::Seen(revision, _, Some(peer)) => {
                write!(
                    f,
                    "seen at {revision}: version {} value {:?} {}",
                    peer.version, peer.value, peer.status
                )
            }
            Self::Seen(revision, _, None) => write!(f, "seen at {revision}: no such peer"),
            Self::Failed(why) => write!(f, "failed: {why}"),
            Self::Unknown(why) => write!(f, "unknown: {why}"),
        }
    }
}

/// One operation of one client, over all its attempts.
#[derive(Debug, Clone)]
pub struct Operation {
    /// The principal.
    pub client: String,
    /// The idempotency key; also the value that a write writes. Unique.
    pub key: String,
    /// The request.
    pub call: Call,
    /// Sequence number of its invocation in the history.
    pub invoked: u64,
    /// Sequence number of its completion, or `None` while it runs.
    pub completed: Option<u64>,
    /// Start time.
    pub began: Duration,
    /// End time.
    pub ended: Duration,
    /// The node that sent the last response.
    pub node: Option<NodeId>,
    /// Number of attempts.
    pub attempts: u32,
    /// The outcome. It is unknown while the operation runs.
    pub outcome: Outcome,
}

impl Operation {
    /// Key, call and outcome in one line.
    #[must_use]
    pub fn describe(&self) -> String {
        let node = self.node.map_or_else(|| "-".to_owned(), |node| format!("n{node}"));
        let Self {
            key,
            call,
            attempts,
            outcome,
            ..
        } = self;
        format!("{key} {call} via {node}, {attempts} attempts: {outcome}")
    }
}

/// A revision as one process of a node published it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Publication {
    /// The node.
    pub node: NodeId,
    /// The number of the process, counted from the node's first start.
    pub process: u64,
    /// The revision.
    pub revision: Revision,
    /// The audit chain after it.
    pub chain: Hash,
}

/// A node that stopped by itself.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NodeStop {
    /// The node.
    pub node: NodeId,
    /// The reason.
    pub why: String,
    /// True if it stopped because it was removed from the cluster.
    pub removed: bool,
}

impl NodeStop {
    /// Returns true if this is `node`, and it stopped because it was removed.
    #[must_use]
    pub fn is_removal_of(&self, node: NodeId) -> bool {
        self.removed && self.node == node
    }

    /// Describes the stop in one line.
    #[must_use]
    pub fn describe(&self) -> String {
        format!("n{} stopped by itself: {}", self.node, self.why)
    }
}

/// The first observation of a node as leader in a term.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LeaderChange {
    /// The time.
    pub at: Duration,
    /// The term.
    pub term: u64,
    /// The node.
    pub node: NodeId,
}

/// One line of a run's log.
#[derive(Debug, Clone)]
pub struct Line {
    /// The time.
    pub at: Duration,
    /// The text.
    pub text: String,
}

/// Records the history of a run. Clones share it.
#[derive(Debug, Clone, Default)]
pub struct History(Arc<Mutex<Record>>);

/// The history of a run.
#[derive(Debug, Clone, Default)]
pub struct Record {
    /// The sequence number of the next invocation or completion.
    pub next: u64,
    /// Every operation, in order of invocation.
    pub operations: Vec<Operation>,
    /// The revisions that nodes published, in order.
    pub published: Vec<Publication>,
    /// The observed leaders of each term.
    pub leaders: BTreeMap<u64, Vec<NodeId>>,
    /// The observed leaders in order of time.
    pub leader_changes: Vec<LeaderChange>,
    /// Each revision as first published by any node. It includes revisions that the nodes have since compacted.
    pub archive: BTreeMap<Revision, Arc<RecordedUnit>>,
    /// Nodes that stopped by themselves, and why.
    pub stopped: Vec<NodeStop>,
    /// The human-readable log.
    pub lines: Vec<Line>,
}

impl Record {
    /// Returns a hash of the log. Two runs of one seed have the same hash.
    #[must_use]
    pub fn hash(&self) -> Hash {
        let lines: Vec<_> = self
            .lines
            .iter()
            .map(|line| format!("{:?} {}", line.at, line.text))
            .collect();
        let parts: Vec<_> = lines.iter().map(String::as_bytes).collect();
        audit::request_hash(&parts)
    }
}

impl History {
    /// Records the start of an operation. Returns its number.
    pub fn invoke(&self, client: &str, key: String, call: Call) -> usize {
        let mut inner = self.0.lock();
        let invoked = inner.next;
        inner.next += 1;
        inner.operations.push(Operation {
            client: client.to_owned(),
            key,
            call,
            invoked,
            completed: None,
            began: clock::now(),
            ended: clock::now(),
            node: None,
            attempts: 0,
            outcome: Outcome::Unknown("the operation did not complete".to_owned()),
        });
        inner.operations.len() - 1
    }

    /// Records the end of an operation.
    pub fn complete(&self, number: usize, node: Option<NodeId>, attempts: u32, outcome: Outcome) {
        let mut inner = self.0.lock();
        let completed = inner.next;
        inner.next += 1;
        let Some(operation) = inner.operations.get_mut(number) else {
            return;
        };
        operation.completed = Some(completed);
        operation.ended = clock::now();
        operation.node = node;
        operation.attempts = attempts;
        operation.outcome = outcome;
        let text = operation.describe();
        inner.lines.push(Line { at: clock::now(), text });
    }

    /// Records a revision that one process of a node published.
    pub fn record_publication(&self, node: NodeId, process: u64, recorded: Arc<RecordedUnit>) {
        let mut inner = self.0.lock();
        let revision = recorded.unit.position.revision;
        inner.published.push(Publication {
            node,
            process,
            revision,
            chain: recorded.chain,
        });
        inner.archive.entry(revision).or_insert(recorded);
    }

    /// Records that a node is the leader.
    pub fn record_leader(&self, node: NodeId, term: u64) {
        let mut inner = self.0.lock();
        let leaders = inner.leaders.entry(term).or_default();
        if !leaders.contains(&node) {
            leaders.push(node);
            let at = clock::now();
            inner.leader_changes.push(LeaderChange { at, term, node });
            let text = format!("n{node} leads in term {term}");
            inner.lines.push(Line { at: clock::now(), text });
        }
    }

    /// Records that a node stopped by itself, and whether it was removed.
    pub fn record_stop(&self, node: NodeId, why: &str, removed: bool) {
        let why = why.to_owned();
        let stopped = NodeStop { node, why, removed };
        self.add_line(clock::now(), stopped.describe());
        self.0.lock().stopped.push(stopped);
    }

    /// Returns true if a node has stopped because it was removed.
    #[must_use]
    pub fn is_removed(&self, node: NodeId) -> bool {
        self.0.lock().stopped.iter().any(|stopped| stopped.is_removal_of(node))
    }

    /// Adds a line to the log.
    pub fn add_line(&self, at: Duration, text: String) {
        self.0.lock().lines.push(Line { at, text });
    }

    /// Takes the record. Anything recorded afterwards is not part of it.
    #[must_use]
    pub fn take(&self) -> Record {
        std::mem::take(&mut *self.0.lock())
    }
}
