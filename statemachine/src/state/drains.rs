//! Queries about running drains.

use std::collections::BTreeSet;

use super::MeshState;
use crate::{
    PeerId,
    record::{OperationKind, SelectedState},
};

impl MeshState {
    /// Returns the peers that are queued in a multi-peer drain. Shards placed on them now would have to move twice.
    #[must_use]
    pub fn peers_queued_for_drain(&self) -> BTreeSet<&PeerId> {
        let selections = self.running_operations().filter_map(|operation| match &operation.kind {
            OperationKind::DrainPeers(selection) => Some(selection),
            OperationKind::DrainPeer(_) | OperationKind::ShapeNamespace(_) | OperationKind::Failover { .. } => None,
        });
        let waiting = selections
            .flat_map(|selection| &selection.peers)
            .filter(|selected| selected.state == SelectedState::Waiting);
        waiting.map(|selected| &selected.peer).collect()
    }
}
