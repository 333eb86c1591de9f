//! Recovers one node's disks as a single-node cluster, as `meshkit-node recover --force-single` does.
//!
//! It works on copies taken while the node runs, so the run is not affected.

use std::time::Duration;

use raft::{
    Identity,
    engine::{EngineError, memory::Disk},
    single::{OfflineNode, RecoveryRequest},
};
use statemachine::{ClusterId, Epoch, MeshId, NodeId, Origin, TimelineId};

use super::topology::CLUSTER;
use crate::world::{clock, layout::MESH};

/// The result of recovering one copy.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RecoveryResult {
    /// The node whose disks were copied.
    pub node: NodeId,
    /// The time of the copy.
    pub at: Duration,
    /// The error, if the node does not start afterwards.
    pub error: Option<String>,
}

/// Returns copies of the disks as a power cut would leave them now.
#[must_use]
pub fn copy_disks(log: &Disk, state: &Disk) -> [Disk; 2] {
    let copies = [log.fork(), state.fork()];
    for copy in &copies {
        copy.power_loss(|_| 0);
    }
    copies
}

/// Recovers a node alone, and reads its disks as its next start would. Returns `None` if the node knows no other member
/// yet.
#[must_use]
pub fn check_recovery(node: NodeId, at: Duration, copies: &[Disk; 2]) -> Option<RecoveryResult> {
    let outcome = recover(node, copies).transpose()?;
    Some(RecoveryResult {
        node,
        at,
        error: outcome.err(),
    })
}

fn recover(node: NodeId, [log, state]: &[Disk; 2]) -> Result<Option<()>, String> {
    let identity = Identity {
        mesh: MeshId::new(MESH).map_err(|error| error.to_string())?,
        cluster: ClusterId::new(CLUSTER).map_err(|error| error.to_string())?,
        node,
    };
    let context = |doing: &'static str| move |error: EngineError| format!("{doing}: {error}");
    let (log, state) = (log.open(), state.open());
    let offline = OfflineNode::read(&*log, &*state, &identity).map_err(context("before recovery"))?;
    if offline.members.len() < 2 || !offline.members.contains_key(&node) {
        return Ok(None);
    }
    let request = RecoveryRequest {
        origin: Origin::default(),
        timeline: TimelineId(3),
        wall_ms: clock::EPOCH_MS,
        epoch_floor: Epoch(clock::EPOCH_MS),
    };
    offline
        .force_single(&*log, &identity, request)
        .map_err(context("recovering"))?;
    let after = OfflineNode::read(&*log, &*state, &identity).map_err(context("at the next start"))?;
    let alone = after.members.keys().eq([&node]);
    let grew = after.last > offline.last;
    (alone && grew).then_some(Some(())).ok_or_else(|| {
        format!(
            "afterwards its members are {:?}, its log ends at {}",
            after.members, after.last
        )
    })
}
