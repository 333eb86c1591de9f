//! The initial snapshot of a watch, sent in chunks.

use std::{collections::BTreeSet, sync::Arc};

use prost::Message as _;
use proto::v1;
use statemachine::{
    ApprovalId, ClusterId, MeshState, NamespaceId, OperationId, PeerId, PlanId, Position, Record,
    record::{Config, Kind, Rebalancer, ShardId},
};

use super::{
    filter::{KINDS, WatchFilter},
    frames::{self, Event},
};
use crate::{limits::permits::Permit, read::filter::ShardRange, wire::convert};

/// Maximum number of records per chunk.
const CHUNK_ITEMS_MAX: usize = 500;
/// Approximate size of a chunk, in bytes.
const CHUNK_BYTES: usize = 256 * 1024;

/// A snapshot in progress: the state at one revision, and the start of the next chunk.
pub(crate) struct Snapshot {
    mesh: MeshState,
    cursor: SnapshotCursor,
    /// A large snapshot holds a permit until its last chunk.
    _permit: Option<Permit>,
}

enum SnapshotCursor {
    Clusters(Option<ClusterId>),
    Config,
    Peers(Option<PeerId>),
    Operations(Option<OperationId>),
    Approvals(Option<ApprovalId>),
    Namespaces(Option<NamespaceId>),
    Shards(Option<ShardId>),
    Plans(Option<PlanId>),
    Rebalancer,
    End,
}

impl SnapshotCursor {
    /// Returns the start of the first requested kind from `KINDS[from]` on.
    fn of(subject: &WatchFilter, from: usize) -> Self {
        let wanted = KINDS.iter().skip(from).find(|kind| subject.kinds().contains(kind));
        match wanted {
            Some(Kind::Cluster) => Self::Clusters(None),
            Some(Kind::Config) => Self::Config,
            Some(Kind::Peer) => Self::Peers(None),
            Some(Kind::Operation) => Self::Operations(None),
            Some(Kind::Approval) => Self::Approvals(None),
            Some(Kind::Namespace) => Self::Namespaces(None),
            Some(Kind::Shard) => Self::Shards(None),
            Some(Kind::Plan) => Self::Plans(None),
            Some(Kind::Rebalancer) => Self::Rebalancer,
            Some(
                Kind::Mesh
                | Kind::Topology
                | Kind::PlanBody
                | Kind::Checkpoint
                | Kind::Certificate
                | Kind::Session
                | Kind::Observations
                | Kind::Unsaved
                | Kind::Unwatched
                | Kind::Revocation,
            )
            | None => Self::End,
        }
    }
}

/// The records of one chunk.
struct Chunk {
    items: Vec<v1::audit_record::Record>,
    bytes: usize,
    /// The source of the mesh epoch and the endpoints that shards are shown with.
    mesh: MeshState,
}

impl Chunk {
    /// Adds a record if it is selected. Returns true if the chunk is full.
    fn add(&mut self, subject: &WatchFilter, record: &Record) -> bool {
        if let Some(record) = subject.select(&self.mesh, record)
            && let Some(mut message) = api_records::record(&record)
        {
            if let Some(v1::audit_record::record::Record::Shard(shard)) = &mut message.record
                && let Some(token) = &mut shard.token
            {
                token.mesh_epoch = self.mesh.epoch().0;
                if subject.shows_endpoints() {
                    convert::add_routing(shard, &self.mesh);
                }
            }
            self.bytes += message.encoded_len();
            self.items.push(message);
        }
        self.items.len() >= CHUNK_ITEMS_MAX || self.bytes >= CHUNK_BYTES
    }

    /// Adds records until the chunk is full. Returns the record that filled it, if one did.
    fn add_all<'a, T>(
        &mut self,
        subject: &WatchFilter,
        mut records: impl Iterator<Item = &'a Arc<T>>,
        wrap: fn(Arc<T>) -> Record,
    ) -> Option<&'a Arc<T>> {
        records.find(|record| self.add(subject, &wrap(Arc::clone(record))))
    }

    /// Adds the shards after `from` until the chunk is full. Returns the shard that filled it, if one did.
    fn add_shards(&mut self, subject: &WatchFilter, mesh: &MeshState, from: Option<&ShardId>) -> Option<ShardId> {
        let last = match (subject.shard_range(), from) {
            (ShardRange::Peer(peer), _) => {
                let involved = mesh.owned_by(&peer).chain(mesh.replicas_on(&peer));
                let involved = involved.chain(mesh.read_by(&peer)).chain(mesh.moving_to(&peer));
                let ids: BTreeSet<_> = involved.filter(|id| Some(*id) > from).collect();
                let is_full = |id: &&ShardId| {
                    let record = mesh.record(Kind::Shard, &id.to_string());
                    record.is_some_and(|record| self.add(subject, &record))
                };
                return ids.into_iter().find(is_full).cloned();
            }
            (ShardRange::Namespace(id), None) => self.add_all(subject, mesh.shards_of(&id), Record::Shard),
            (ShardRange::Namespace(id), Some(_)) => {
                let shards = mesh.shards_after(from).take_while(|shard| shard.id.namespace == id);
                self.add_all(subject, shards, Record::Shard)
            }
            (ShardRange::All, _) => self.add_all(subject, mesh.shards_after(from), Record::Shard),
        };
        last.map(|last| last.id.clone())
    }
}

impl Snapshot {
    pub(crate) fn new(subject: &WatchFilter, mesh: MeshState, permit: Option<Permit>) -> Self {
        Self {
            mesh,
            cursor: SnapshotCursor::of(subject, 0),
            _permit: permit,
        }
    }

    /// Returns true if a snapshot may have more peers and shards than fit into one chunk.
    pub(crate) fn is_large(subject: &WatchFilter, mesh: &MeshState) -> bool {
        let count = |kind: &Kind| match (kind, subject.shard_range()) {
            (Kind::Peer, _) => mesh.peer_count(),
            (Kind::Shard, ShardRange::Peer(peer)) => mesh.involved_shard_count(&peer),
            (Kind::Shard, ShardRange::Namespace(id)) => {
                mesh.namespace(&id).map_or(0, |one| mesh.shard_count_of(one).into())
            }
            (Kind::Shard, ShardRange::All) => mesh.shard_count(),
            _ => 0,
        };
        subject.id().is_none() && subject.kinds().iter().map(count).sum::<u64>() > CHUNK_ITEMS_MAX as u64
    }

    pub(crate) fn position(&self) -> Position {
        self.mesh.position()
    }

    /// Returns the next chunk, and true if it is the last.
    pub(crate) fn next(&mut self, subject: &WatchFilter, mesh: &statemachine::MeshId) -> (Event, bool) {
        let mut chunk = Chunk {
            items: Vec::new(),
            bytes: 0,
            mesh: self.mesh.clone(),
        };
        while !self.fill(subject, &mut chunk) {}
        let last = matches!(self.cursor, SnapshotCursor::End);
        let position = self.position();
        let token = if last {
            subject.token(mesh, position)
        } else {
            String::new()
        };
        let snapshot = v1::watch_message::Snapshot {
            items: chunk.items,
            last,
        };
        let bytes = frames::encode_grpc(&v1::WatchMessage {
            message: Some(v1::watch_message::Message::Snapshot(snapshot)),
            token,
            revision: position.revision.0,
        });
        (Event::new(position, bytes), last)
    }

    /// Adds records of the current kind. Returns true if the chunk is full or the snapshot is complete.
    fn fill(&mut self, subject: &WatchFilter, chunk: &mut Chunk) -> bool {
        let mesh = &self.mesh;
        // `resume` is the position to continue from within the kind, if the chunk filled up.
        let (kind, resume) = match &self.cursor {
            SnapshotCursor::Clusters(from) => {
                let last = chunk.add_all(subject, mesh.clusters_after(from.as_ref()), Record::Cluster);
                let resume = last.map(|last| SnapshotCursor::Clusters(Some(last.id.clone())));
                (Kind::Cluster, resume)
            }
            SnapshotCursor::Config => {
                if let Some(record) = mesh.record(Kind::Config, Config::ID) {
                    chunk.add(subject, &record);
                }
                (Kind::Config, None)
            }
            SnapshotCursor::Peers(from) => {
                let last = chunk.add_all(subject, mesh.peers_after(from.as_ref()), Record::Peer);
                let resume = last.map(|last| SnapshotCursor::Peers(Some(last.id.clone())));
                (Kind::Peer, resume)
            }
            SnapshotCursor::Operations(from) => {
                let last = chunk.add_all(subject, mesh.operations_before(from.as_ref()), Record::Operation);
                let resume = last.map(|last| SnapshotCursor::Operations(Some(last.id.clone())));
                (Kind::Operation, resume)
            }
            SnapshotCursor::Approvals(from) => {
                let last = chunk.add_all(subject, mesh.approvals_before(from.as_ref()), Record::Approval);
                let resume = last.map(|last| SnapshotCursor::Approvals(Some(last.id.clone())));
                (Kind::Approval, resume)
            }
            SnapshotCursor::Namespaces(from) => {
                let last = chunk.add_all(subject, mesh.namespaces_after(from.as_ref()), Record::Namespace);
                let resume = last.map(|last| SnapshotCursor::Namespaces(Some(last.id.clone())));
                (Kind::Namespace, resume)
            }
            SnapshotCursor::Shards(from) => {
                let last = chunk.add_shards(subject, mesh, from.as_ref());
                let resume = last.map(|last| SnapshotCursor::Shards(Some(last)));
                (Kind::Shard, resume)
            }
            SnapshotCursor::Plans(from) => {
                let last = chunk.add_all(subject, mesh.plans_before(from.as_ref()), Record::Plan);
                let resume = last.map(|last| SnapshotCursor::Plans(Some(last.id.clone())));
                (Kind::Plan, resume)
            }
            SnapshotCursor::Rebalancer => {
                if let Some(record) = mesh.record(Kind::Rebalancer, Rebalancer::ID) {
                    chunk.add(subject, &record);
                }
                (Kind::Rebalancer, None)
            }
            SnapshotCursor::End => return true,
        };
        let full = resume.is_some();
        let next = KINDS
            .iter()
            .position(|known| *known == kind)
            .map_or(KINDS.len(), |at| at + 1);
        self.cursor = resume.unwrap_or_else(|| SnapshotCursor::of(subject, next));
        full
    }
}
