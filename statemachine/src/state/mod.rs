//! The replicated state, in persistent maps. A clone only increments a few reference counts.

mod approvals;
mod by_peer;
mod changes;
pub mod cluster;
mod credentials;
mod drains;
mod evacuation;
pub(crate) mod idempotency;
mod leases;
mod load;
mod losses;
mod peer_filter;
mod plans;
pub mod protection;
mod ranges;
mod records;
mod repairs;
mod request_rules;
mod role;
mod scrub;
mod services;
mod shards;
mod tickets;
mod topology;
mod view;
mod write;

use std::sync::Arc;

use imbl::{OrdMap, OrdSet, Vector};

use self::{
    approvals::Approvals, evacuation::Evacuation, losses::Losses, plans::Plans, repairs::Repairs, services::Services,
    shards::Shards,
};
pub(crate) use self::{
    changes::PeerRecords,
    peer_filter::{PeerFilter, PeerFilterKey},
};
pub use self::{
    load::{LoadError, Loader},
    role::Role,
    scrub::{Mismatch, RowScrubber},
    topology::PLANNED_TIMELINES_MAX,
    view::{Checks, View},
};
use crate::{
    ClusterId, ClusterState, Epoch, Hash, OperationId, PeerId, Position, Revision, Stamp,
    codec::{self, Format},
    digest::Digest,
    record::{
        Certificate, Checkpoint, Cluster, Config, Mesh, Operation, Peer, PeerStatus, Revocation, Session, Settings,
        Topology,
    },
    rows::HeadRow,
};

/// Number of `(revision, digest)` pairs that are kept for comparison between replicas. It exceeds the number of
/// proposals in flight, so a leader's checkpoint can still be checked when it commits.
pub const RECENT_MAX: usize = 16_384;

/// The complete state that a cluster's log determines.
#[derive(Debug, Default, Clone)]
pub struct State {
    /// The state that all clusters of the mesh share.
    pub mesh: MeshState,
    /// The state that is local to this cluster.
    pub cluster: ClusterState,
}

/// A record with the hash of its row, so that it can be removed from the digest without being encoded again.
#[derive(Debug, Clone)]
struct Row<T> {
    record: Arc<T>,
    hash: Hash,
}

/// Chain and digest after a revision.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RevisionHashes {
    /// The revision.
    pub revision: Revision,
    /// The audit chain's hash after it.
    pub chain: Hash,
    /// The digest after it.
    pub digest: Hash,
}

/// The state that all clusters of the mesh share.
#[derive(Debug, Default, Clone)]
pub struct MeshState {
    mesh: Option<Row<Mesh>>,
    config: Option<Row<Config>>,
    // Derived from the config record.
    settings: Arc<Settings>,
    clusters: OrdMap<ClusterId, Row<Cluster>>,
    topology: Option<Row<Topology>>,
    certificates: OrdMap<Hash, Row<Certificate>>,
    peers: OrdMap<PeerId, Row<Peer>>,
    services: Services,
    evacuation: Evacuation,
    operations: OrdMap<OperationId, Row<Operation>>,
    running: OrdSet<OperationId>,
    approvals: Approvals,
    sessions: OrdMap<Hash, Row<Session>>,
    revocations: OrdMap<String, Row<Revocation>>,
    shards: Shards,
    losses: Losses,
    repairs: Repairs,
    plans: Plans,
    checkpoints: OrdMap<Revision, Row<Checkpoint>>,
    pub(crate) idempotency: idempotency::Table,
    pub(crate) position: Position,
    pub(crate) stamp: Stamp,
    pub(crate) chain: Hash,
    vector: OrdMap<ClusterId, (Epoch, u64)>,
    digest: Digest,
    recent: Vector<RevisionHashes>,
}

/// The number of peers in each status.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
pub struct PeersByStatus {
    /// Active peers.
    pub active: u32,
    /// Cordoned peers.
    pub cordoned: u32,
    /// Draining peers.
    pub draining: u32,
    /// Drained peers.
    pub drained: u32,
}

impl State {
    /// Encodes the head row, which holds the state that is in no other row. It is written with every batch of rows.
    #[must_use]
    pub fn head_row(&self) -> Vec<u8> {
        let head = HeadRow {
            position: self.mesh.position,
            stamp: self.mesh.stamp,
            chain: self.mesh.chain,
            digest: self.mesh.digest(),
            vector: self
                .mesh
                .vector
                .iter()
                .map(|(id, (epoch, seq))| (id.clone(), *epoch, *seq))
                .collect(),
            cluster_chain: self.cluster.chain,
            cluster_sequence: self.cluster.sequence,
        };
        codec::encode_at(self.mesh.feature_level(), Format::Head, &head)
    }
}

impl MeshState {
    /// Returns the mesh's own record, or `None` before `InitMesh`.
    #[must_use]
    pub fn mesh(&self) -> Option<&Mesh> {
        self.mesh.as_ref().map(|row| &*row.record)
    }

    /// Returns the settings in force, or the defaults before `InitMesh`.
    #[must_use]
    pub fn settings(&self) -> &Settings {
        &self.settings
    }

    /// Returns the record of settings, or `None` before `InitMesh`.
    #[must_use]
    pub fn config(&self) -> Option<&Config> {
        self.config.as_ref().map(|row| &*row.record)
    }

    /// Returns the oldest revision whose history is kept.
    #[must_use]
    pub fn floor(&self) -> Revision {
        self.mesh().map_or(Revision(1), |mesh| mesh.floor)
    }

    /// Returns the feature level in force, or 1 before `InitMesh`.
    #[must_use]
    pub fn feature_level(&self) -> u32 {
        self.mesh().map_or(1, |mesh| mesh.feature_level)
    }

    /// Returns a cluster's descriptor.
    #[must_use]
    pub fn cluster(&self, id: &ClusterId) -> Option<&Cluster> {
        self.clusters.get(id).map(|row| &*row.record)
    }

    /// Returns the descriptors ordered by id, starting after `after`.
    pub fn clusters_after(&self, after: Option<&ClusterId>) -> impl Iterator<Item = &Arc<Cluster>> {
        use std::ops::Bound;
        let from = after.map_or(Bound::Unbounded, |id| Bound::Excluded(id.clone()));
        self.clusters
            .range((from, Bound::Unbounded))
            .map(|(_, row)| &row.record)
    }

    /// Returns the number of clusters.
    #[must_use]
    pub fn cluster_count(&self) -> u64 {
        self.clusters.len() as u64
    }

    /// Returns a certificate that signed audit checkpoints.
    #[must_use]
    pub fn certificate(&self, id: Hash) -> Option<&Certificate> {
        self.certificates.get(&id).map(|row| &*row.record)
    }

    /// Returns a browser session, which may have expired recently. An emergency promotion voids all earlier sessions.
    #[must_use]
    pub fn session(&self, id: Hash) -> Option<&Session> {
        let session = self.sessions.get(&id).map(|row| &*row.record);
        session.filter(|session| !self.was_seized_after(session.meta.created.revision))
    }

    /// Returns all browser sessions, ordered by id.
    pub fn sessions(&self) -> impl Iterator<Item = &Session> {
        self.sessions.values().map(|row| &*row.record)
    }

    /// Returns the number of sessions.
    #[must_use]
    pub fn session_count(&self) -> u64 {
        self.sessions.len() as u64
    }

    /// Returns the audit checkpoints below a revision, oldest first.
    pub fn checkpoints_below(&self, below: Revision) -> impl DoubleEndedIterator<Item = &Checkpoint> {
        self.checkpoints.range(..below).map(|(_, row)| &*row.record)
    }

    /// Returns the position of the last command.
    #[must_use]
    pub fn position(&self) -> Position {
        self.position
    }

    /// Returns the mesh's fencing epoch.
    #[must_use]
    pub fn epoch(&self) -> Epoch {
        self.mesh().map_or(Epoch(0), Mesh::epoch)
    }

    /// Returns the timestamps of the last command.
    #[must_use]
    pub fn stamp(&self) -> Stamp {
        self.stamp
    }

    /// Returns the audit chain's hash after the last command.
    #[must_use]
    pub fn chain(&self) -> Hash {
        self.chain
    }

    /// Returns the audit chain's hash after a revision, if it is among the last [`RECENT_MAX`].
    #[must_use]
    pub fn chain_at(&self, revision: Revision) -> Option<Hash> {
        self.recent_at(revision).map(|recent| recent.chain)
    }

    /// Returns chain and digest after a revision, if it is among the last [`RECENT_MAX`] and not below the floor. Only
    /// some nodes still have revisions below the floor in memory, so these must not affect decisions.
    #[must_use]
    pub fn recent_at(&self, revision: Revision) -> Option<RevisionHashes> {
        if revision < self.floor() {
            return None;
        }
        let first = self.recent.front()?.revision;
        let at = usize::try_from(revision.0.checked_sub(first.0)?).ok()?;
        self.recent
            .get(at)
            .filter(|recent| recent.revision == revision)
            .copied()
    }

    /// Returns the digest of the state that all clusters share.
    #[must_use]
    pub fn digest(&self) -> Hash {
        self.digest.finish(self.position, self.chain)
    }

    /// Returns, for each cluster, the epoch and sequence of the last unit in this state that it originated.
    pub fn version_vector(&self) -> impl Iterator<Item = (&ClusterId, Epoch, u64)> {
        self.vector
            .iter()
            .map(|(cluster, (epoch, sequence))| (cluster, *epoch, *sequence))
    }

    /// Returns a peer.
    #[must_use]
    pub fn peer(&self, id: &PeerId) -> Option<&Peer> {
        self.peers.get(id).map(|row| &*row.record)
    }

    /// Returns the peers ordered by id, starting after `after`.
    pub fn peers_after(&self, after: Option<&PeerId>) -> impl Iterator<Item = &Arc<Peer>> {
        use std::ops::Bound;
        let from = after.map_or(Bound::Unbounded, |id| Bound::Excluded(id.clone()));
        self.peers.range((from, Bound::Unbounded)).map(|(_, row)| &row.record)
    }

    /// Returns the number of peers.
    #[must_use]
    pub fn peer_count(&self) -> u64 {
        self.peers.len() as u64
    }

    /// Counts the peers in each status. It iterates over all peers.
    #[must_use]
    pub fn peers_by_status(&self) -> PeersByStatus {
        let mut counts = PeersByStatus::default();
        for (_, row) in &self.peers {
            match row.record.status {
                PeerStatus::Active => counts.active += 1,
                PeerStatus::Cordoned => counts.cordoned += 1,
                PeerStatus::Draining => counts.draining += 1,
                PeerStatus::Drained => counts.drained += 1,
            }
        }
        counts
    }

    /// Returns an operation.
    #[must_use]
    pub fn operation(&self, id: &OperationId) -> Option<&Operation> {
        self.operations.get(id).map(|row| &*row.record)
    }

    /// Returns the operations, newest first, starting before `before`. Ids sort by the revision that created them.
    pub fn operations_before(&self, before: Option<&OperationId>) -> impl Iterator<Item = &Arc<Operation>> {
        use std::ops::Bound;
        let to = before.map_or(Bound::Unbounded, |id| Bound::Excluded(id.clone()));
        self.operations
            .range((Bound::Unbounded, to))
            .rev()
            .map(|(_, row)| &row.record)
    }

    /// Returns the running operations, oldest first.
    pub fn running_operations(&self) -> impl Iterator<Item = &Operation> {
        self.running.iter().filter_map(|id| self.operation(id))
    }

    /// Returns the number of operations, including ended ones.
    #[must_use]
    pub fn operation_count(&self) -> u64 {
        self.operations.len() as u64
    }

    /// Returns the ended operations, oldest first.
    pub fn ended_operations(&self) -> impl Iterator<Item = &Operation> {
        self.operations
            .iter()
            .map(|(_, row)| &*row.record)
            .filter(|operation| !self.running.contains(&operation.id))
    }

    /// Returns the number of running operations.
    #[must_use]
    pub fn running_operation_count(&self) -> u64 {
        self.running.len() as u64
    }

    /// Returns the audit checkpoints in order, starting after `after`.
    pub fn checkpoints_after(&self, after: Revision) -> impl Iterator<Item = &Arc<Checkpoint>> {
        self.checkpoints.range(after.next()..).map(|(_, row)| &row.record)
    }

    /// Returns the number of stored audit checkpoints.
    #[must_use]
    pub fn checkpoint_count(&self) -> u64 {
        self.checkpoints.len() as u64
    }

    /// Returns the latest audit checkpoint.
    #[must_use]
    pub fn last_checkpoint(&self) -> Option<&Checkpoint> {
        self.checkpoints.get_max().map(|(_, row)| &*row.record)
    }

    /// Returns the request hash and the revision of an actor's idempotency key, while it is remembered.
    #[must_use]
    pub fn idempotency_key(&self, actor: &str, key: &str) -> Option<(Hash, Revision)> {
        self.idempotency.look_up(actor, key)
    }

    /// Returns the number of stored idempotency keys.
    #[must_use]
    pub fn idempotency_key_count(&self) -> usize {
        self.idempotency.len()
    }
}
