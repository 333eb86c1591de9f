//! Records which nodes refuse connections from this node.

use std::collections::BTreeMap;
use std::sync::Arc;

use tokio::sync::watch;

use crate::net::identity::RefusalCode;

/// The nodes that refuse this node, with the reason: it was removed, or its data is a stale copy.
#[derive(Clone)]
pub(crate) struct RefusedBy {
    nodes: Arc<watch::Sender<BTreeMap<u64, RefusalCode>>>,
}

impl RefusedBy {
    pub(crate) fn new() -> Self {
        Self {
            nodes: Arc::new(watch::Sender::new(BTreeMap::new())),
        }
    }

    pub(crate) fn record(&self, node: u64, code: RefusalCode) {
        self.nodes
            .send_if_modified(|nodes| nodes.insert(node, code) != Some(code));
    }

    /// Records that a node accepts this node.
    pub(crate) fn clear(&self, node: u64) {
        self.nodes.send_if_modified(|nodes| nodes.remove(&node).is_some());
    }

    pub(crate) fn watch(&self) -> watch::Receiver<BTreeMap<u64, RefusalCode>> {
        self.nodes.subscribe()
    }
}
