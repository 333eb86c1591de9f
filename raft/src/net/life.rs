//! Detects stale copies of a data directory.
//!
//! Every hello and welcome carries the life of the sender's data directory. The receiver compares it with the cluster
//! state's record of that node. It rejects a process that started on an older copy, or on another directory that is not
//! new. Such a process cannot win votes, vote or acknowledge entries.
//!
//! There are two limits. A copy made since the node's last start looks like the node itself after one more start. And a
//! member detects a copy only after applying the entry that records the node's last start.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use statemachine::NodeId;
use statemachine::cluster::{Incarnation, Stale};
use statemachine::codec::{self, Format};

use crate::net::identity::{Refusal, RefusalCode};
use crate::state::publish::Publisher;

/// The life of a node's data directory, as reported by the node.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Life {
    pub incarnation: Incarnation,
    /// True if this process started with an empty log, and so relies on no earlier data until it has recovered.
    pub new: bool,
}

impl Life {
    /// Encodes the life as a part of a hello or welcome.
    pub(crate) fn to_parts(self) -> Vec<Bytes> {
        vec![codec::encode(Format::Wire, &self).into()]
    }

    /// Decodes the life. Older releases send none, which gives the default.
    pub(crate) fn of_parts(parts: &[Bytes]) -> Result<Self, Refusal> {
        let wrong = |why: String| (RefusalCode::Protocol, why);
        match parts {
            [] => Ok(Self::default()),
            [part] => codec::decode(Format::Wire, part).map_err(|e| wrong(e.to_string())),
            _ => Err(wrong(format!("{} parts in a hello", parts.len()))),
        }
    }
}

/// The life of this node's own data directory.
#[derive(Debug, Default)]
pub(crate) struct OwnLife {
    incarnation: Incarnation,
    new: AtomicBool,
}

impl OwnLife {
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

    pub(crate) fn to_report(&self) -> Life {
        Life {
            incarnation: self.incarnation,
            new: self.new.load(Ordering::Acquire),
        }
    }
}

/// This node's own life, and the recorded lives of other nodes.
#[derive(Clone)]
pub(crate) struct Lives {
    pub own: Arc<OwnLife>,
    /// The cluster state with the records. `None` disables the checks.
    pub known: Option<Publisher>,
}

impl Lives {
    /// Rejects a node whose life conflicts with the cluster's record.
    pub(crate) fn judge(&self, node: NodeId, life: &Life) -> Result<(), Refusal> {
        let Some(known) = &self.known else { return Ok(()) };
        let view = known.view();
        let Some(facts) = view.state().cluster.node(node) else {
            return Ok(());
        };
        let stale = match facts.incarnation.followed_by(&life.incarnation, life.new) {
            Ok(()) => return Ok(()),
            Err(stale) => stale,
        };
        let (boots, shown) = (facts.incarnation.boots, life.incarnation.boots);
        let what = match stale {
            Stale::Older => {
                format!("is an old copy: it was started {shown} times, but the cluster has recorded {boots} starts")
            }
            Stale::Forked => format!("is a copy that was started {shown} times, as often as its original"),
            Stale::Foreign => "is neither new nor the one that the cluster has recorded".to_owned(),
        };
        let detail = format!("the data directory of node {node} {what}");
        Err((RefusalCode::StaleDirectory, detail))
    }
}
