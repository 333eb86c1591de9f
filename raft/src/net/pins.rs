//! The nodes that a joining node accepts connections from.

use std::collections::BTreeSet;
use std::sync::Arc;

use parking_lot::Mutex;
use statemachine::NodeId;

/// The nodes that a node without a membership accepts. `None` accepts every node of its cluster.
#[derive(Clone, Default)]
pub(crate) struct PinnedNodes(Arc<Mutex<Option<BTreeSet<u64>>>>);

impl PinnedNodes {
    pub(crate) fn new(nodes: Option<&[NodeId]>) -> Self {
        let nodes = nodes.map(|nodes| nodes.iter().map(|node| node.0).collect());
        Self(Arc::new(Mutex::new(nodes)))
    }

    pub(crate) fn allows(&self, node: NodeId) -> bool {
        self.0.lock().as_ref().is_none_or(|nodes| nodes.contains(&node.0))
    }

    /// Adds nodes that a pinned node has named.
    pub(super) fn add(&self, nodes: impl IntoIterator<Item = u64>) {
        if let Some(pinned) = &mut *self.0.lock() {
            pinned.extend(nodes);
        }
    }
}
