//! Detects stale copies of a data directory.
//!
//! Every hello and welcome carries the incarnation of the sender's data directory. The receiver compares it with the
//! cluster state's record of that node. It rejects a process that started on an older copy, or on another directory
//! that is not new. Such a process cannot win votes, vote or acknowledge entries.
//!
//! There are two limits. A copy made since the node's last start looks like the node itself after one more start. And a
//! member detects a copy only after applying the entry that records the node's last start.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use statemachine::NodeId;
use statemachine::cluster::{Incarnation, StaleIncarnation};
use statemachine::codec::{self, Format};

use crate::net::identity::{Refusal, RefusalCode};
use crate::state::publish::Publisher;

/// The incarnation of a node's data directory, as reported by the node.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub(crate) struct IncarnationReport {
    pub incarnation: Incarnation,
    /// True if this process started with an empty log, and so relies on no earlier data until it has recovered.
    pub new: bool,
}

impl IncarnationReport {
    /// Encodes the report as a part of a hello or welcome.
    pub(crate) fn to_parts(self) -> Vec<Bytes> {
        vec![codec::encode(Format::Wire, &self).into()]
    }

    /// Decodes the report.
    pub(crate) fn from_parts(parts: &[Bytes]) -> Result<Self, Refusal> {
        let malformed = |why: String| (RefusalCode::Protocol, why);
        match parts {
            [part] => codec::decode(Format::Wire, part).map_err(|e| malformed(e.to_string())),
            _ => Err(malformed(format!("{} parts in a hello", parts.len()))),
        }
    }
}

/// The incarnation of this node's own data directory.
#[derive(Debug, Default)]
pub(crate) struct OwnIncarnation {
    incarnation: Incarnation,
    new: AtomicBool,
}

impl OwnIncarnation {
    pub(crate) fn new(incarnation: Incarnation, new: bool) -> Self {
        Self {
            incarnation,
            new: AtomicBool::new(new),
        }
    }

    /// Records that this node forms a cluster, and has nothing to recover. It then no longer reports itself as new, so
    /// it cannot rejoin an existing cluster this way.
    pub(crate) fn mark_founder(&self) {
        self.new.store(false, Ordering::Release);
    }

    pub(crate) fn incarnation(&self) -> &Incarnation {
        &self.incarnation
    }

    pub(crate) fn to_report(&self) -> IncarnationReport {
        IncarnationReport {
            incarnation: self.incarnation,
            new: self.new.load(Ordering::Acquire),
        }
    }
}

/// Checks other nodes' incarnations and keys against the cluster's records. Also holds this node's own incarnation.
#[derive(Clone, Default)]
pub(crate) struct NodeVerifier {
    pub own: Arc<OwnIncarnation>,
    /// The cluster state with the records. `None` disables the checks.
    pub records: Option<Publisher>,
    /// The nodes whose last report named the recorded directory. They share this node's history.
    pub unchanged: Arc<Mutex<BTreeSet<u64>>>,
}

impl NodeVerifier {
    /// Rejects a node whose incarnation conflicts with the cluster's record.
    pub(crate) fn check_incarnation(&self, node: NodeId, report: &IncarnationReport) -> Result<(), Refusal> {
        let Some(known) = &self.records else { return Ok(()) };
        let view = known.view();
        let Some(facts) = view.state().cluster.node(node) else {
            return Ok(());
        };
        if facts.incarnation.directory == report.incarnation.directory {
            self.unchanged.lock().insert(node.0);
        } else {
            self.unchanged.lock().remove(&node.0);
        }
        let stale = match facts.incarnation.check_successor(&report.incarnation, report.new) {
            Ok(()) => return Ok(()),
            Err(stale) => stale,
        };
        let (boots, reported) = (facts.incarnation.boots, report.incarnation.boots);
        let problem = match stale {
            StaleIncarnation::Older => {
                format!("is an old copy: it was started {reported} times, but the cluster has recorded {boots} starts")
            }
            StaleIncarnation::Forked => {
                format!("is a copy that was started {reported} times, as often as its original")
            }
            StaleIncarnation::Foreign => "is neither new nor the one that the cluster has recorded".to_owned(),
        };
        let detail = format!("the data directory of node {node} {problem}");
        Err((RefusalCode::StaleDirectory, detail))
    }
}
