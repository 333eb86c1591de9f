//! The input of the invariants: the history of a run, and the final state of every node.

use std::{collections::BTreeMap, collections::BTreeSet, sync::Arc, time::Duration};

use raft::{Error, Handle};
use statemachine::{Hash, NodeId, Position, RecordedUnit, Revision};

use super::{majority::Interval, restored::RestoreResult, single::RecoveryResult};
use crate::world::history::Record;

/// Units read at once.
const PAGE: usize = 512;

/// A node's final state, with every history row of its state store.
#[derive(Debug, Clone)]
pub struct Node {
    /// The node's id.
    pub id: NodeId,
    /// The mesh's position.
    pub position: Position,
    /// The digest of the mesh's state.
    pub digest: Hash,
    /// The head of the audit chain.
    pub chain: Hash,
    /// The head of the cluster partition's own audit chain, and its length.
    pub cluster: (Hash, u64),
    /// Every revision from the first, in order. Those below the floor come from the archive of published revisions.
    pub units: Vec<Arc<RecordedUnit>>,
    /// The oldest revision of its history.
    pub floor: Revision,
    /// The first revision at or above the floor for which it has a row.
    pub first_row: Option<Revision>,
    /// True if it returns any revision below the floor.
    pub shows_below_floor: bool,
    /// The voters.
    pub voters: BTreeSet<NodeId>,
    /// The removed nodes, in order of id.
    pub removed: Vec<NodeId>,
}

impl Node {
    /// Reads a node. Compacted revisions are taken from `archive`.
    ///
    /// # Errors
    /// Its history could not be read.
    pub fn read(handle: &Handle, archive: &BTreeMap<Revision, Arc<RecordedUnit>>) -> Result<Self, Error> {
        let (view, status) = (handle.view(), handle.status());
        let mesh = &view.state().mesh;
        let (head, floor) = (mesh.position().revision, mesh.floor());
        let mut units: Vec<_> = archive.range(..floor).map(|(_, recorded)| recorded.clone()).collect();
        let archived = units.len();
        let below = Revision(floor.0.saturating_sub(1));
        let shows_below_floor =
            below > Revision(0) && (view.units(below..=below, PAGE).is_ok() || view.unit(below)?.is_some());
        let mut next = floor.max(Revision(1));
        while next <= head {
            let page = view.units(next..=head, PAGE)?;
            let Some(last) = page.last() else { break };
            next = last.unit.position.revision.next();
            units.extend(page);
        }
        Ok(Self {
            id: handle.node(),
            position: mesh.position(),
            digest: mesh.digest(),
            chain: mesh.chain(),
            cluster: view.state().cluster.audit_head(),
            first_row: units.get(archived).map(|recorded| recorded.unit.position.revision),
            units,
            floor,
            shows_below_floor,
            voters: status.members.iter().filter(|m| m.voter).map(|m| m.node).collect(),
            removed: view.state().cluster.removed().collect(),
        })
    }

    /// Returns the unit of a revision.
    #[must_use]
    pub fn unit(&self, revision: Revision) -> Option<&Arc<RecordedUnit>> {
        let at = usize::try_from(revision.0.checked_sub(1)?).ok()?;
        self.units
            .get(at)
            .filter(|recorded| recorded.unit.position.revision == revision)
    }

    /// Returns the audit chain after a revision. Revision 0 has the empty chain.
    #[must_use]
    pub fn chain_at(&self, revision: Revision) -> Option<Hash> {
        if revision == Revision(0) {
            return Some(Hash::default());
        }
        self.unit(revision).map(|recorded| recorded.chain)
    }
}

/// A node whose disks were replaced by empty ones, so that the others had to rebuild it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RebuildResult {
    /// The node.
    pub node: NodeId,
    /// The time from which a rebuild was possible: the node was running, and blocking faults had ended.
    pub from: Duration,
    /// The duration of the rebuild from then, or `None` if it timed out.
    pub duration: Option<Duration>,
}

/// All data that the invariants check.
#[derive(Debug, Clone, Default)]
pub struct Evidence {
    /// The history of the run.
    pub record: Record,
    /// The nodes, in order of id.
    pub nodes: Vec<Node>,
    /// Errors about nodes that were unreadable at the end, or did not converge.
    pub errors: Vec<String>,
    /// Maximum latency between two nodes.
    pub latency_max: Duration,
    /// The expected final voters.
    pub voters: BTreeSet<NodeId>,
    /// The removed nodes, each with the time at which its removal was acknowledged.
    pub removed: Vec<(NodeId, Duration)>,
    /// The result of restoring each backup.
    pub backups: Vec<RestoreResult>,
    /// The intervals in which clients wrote and a majority of the voters was healthy and connected.
    pub majorities: Vec<Interval>,
    /// The nodes that were rebuilt.
    pub rebuilt: Vec<RebuildResult>,
    /// Copies that were recovered alone, with the outcome.
    pub survivors: Vec<RecoveryResult>,
}

impl Evidence {
    /// Returns the node with the longest history, which serves as the reference. Other invariants check that the rest
    /// agree with it.
    #[must_use]
    pub fn reference_node(&self) -> Option<&Node> {
        self.nodes.iter().max_by_key(|node| node.units.len())
    }
}
