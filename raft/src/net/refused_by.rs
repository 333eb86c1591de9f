//! Records which nodes refuse connections from this node.

use std::collections::BTreeMap;
use std::sync::Arc;

use tokio::sync::watch;

use crate::net::identity::RefusalCode;

/// The nodes that will have nothing to do with this one, and why: it was removed, or its data is an old copy.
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

    pub(crate) fn note(&self, node: u64, code: RefusalCode) {
        self.nodes
            .send_if_modified(|nodes| nodes.insert(node, code) != Some(code));
    }

    /// Notes that a node has to do with this one.
    pub(crate) fn forgive(&self, node: u64) {
        self.nodes.send_if_modified(|nodes| nodes.remove(&node).is_some());
    }

    pub(crate) fn watch(&self) -> watch::Receiver<BTreeMap<u64, RefusalCode>> {
        self.nodes.subscribe()
    }
}
