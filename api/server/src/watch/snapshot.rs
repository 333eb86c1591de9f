//! What there is when a watch begins, in pieces.

use std::sync::Arc;

use prost::Message as _;
use proto::v1;
use statemachine::{
    ApprovalId, ClusterId, MeshState, NamespaceId, OperationId, PeerId, PlanId, Position, Record,
    record::{Config, Kind, Rebalancer, ShardId},
};

use super::{
    frames::{self, Event},
    subject::{KINDS, Subject},
};
use crate::wire::convert;

/// The most records of a piece.
const PIECE_ITEMS_MAX: usize = 500;
/// About how many bytes a piece has.
const PIECE_BYTES: usize = 256 * 1024;

/// A snapshot that is being sent: the state at one revision, and where in it the next piece begins.
pub(crate) struct Snapshot {
    mesh: MeshState,
    place: SnapshotCursor,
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
    /// The beginning of the first kind from `KINDS[from]` on that is asked for.
    fn of(subject: &Subject, from: usize) -> Self {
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
                | Kind::Revocation,
            )
            | None => Self::End,
        }
    }
}

/// The records of a piece.
struct Piece {
    items: Vec<v1::audit_record::Record>,
    bytes: usize,
    /// The source of the mesh epoch and the endpoints that shards are shown with.
    mesh: MeshState,
}

impl Piece {
    /// Adds a record where it is selected; true where the piece is full.
    fn add(&mut self, subject: &Subject, record: &Record) -> bool {
        if subject.selects(record)
            && let Some(mut shown) = api_records::record(record)
        {
            if let Some(v1::audit_record::record::Record::Shard(shard)) = &mut shown.record
                && let Some(token) = &mut shard.token
            {
                token.mesh_epoch = self.mesh.epoch().0;
                if subject.shows_endpoints() {
                    convert::add_routing(shard, &self.mesh);
                }
            }
            self.bytes += shown.encoded_len();
            self.items.push(shown);
        }
        self.items.len() >= PIECE_ITEMS_MAX || self.bytes >= PIECE_BYTES
    }

    /// Adds records until the piece is full. Returns the record that filled it, if one did.
    fn add_all<'a, T>(
        &mut self,
        subject: &Subject,
        mut records: impl Iterator<Item = &'a Arc<T>>,
        wrap: fn(Arc<T>) -> Record,
    ) -> Option<&'a Arc<T>> {
        records.find(|record| self.add(subject, &wrap(Arc::clone(record))))
    }
}

impl Snapshot {
    pub(crate) fn new(subject: &Subject, mesh: MeshState) -> Self {
        let place = SnapshotCursor::of(subject, 0);
        Self { mesh, place }
    }

    pub(crate) fn position(&self) -> Position {
        self.mesh.position()
    }

    /// The next piece, and whether it is the last.
    pub(crate) fn next(&mut self, subject: &Subject, mesh: &statemachine::MeshId) -> (Event, bool) {
        let mut piece = Piece {
            items: Vec::new(),
            bytes: 0,
            mesh: self.mesh.clone(),
        };
        while !self.fill(subject, &mut piece) {}
        let last = matches!(self.place, SnapshotCursor::End);
        let position = self.position();
        let token = if last {
            subject.token(mesh, position)
        } else {
            String::new()
        };
        let snapshot = v1::watch_message::Snapshot {
            items: piece.items,
            last,
        };
        let bytes = frames::grpc(&v1::WatchMessage {
            message: Some(v1::watch_message::Message::Snapshot(snapshot)),
            token,
            revision: position.revision.0,
        });
        (Event::new(position, bytes), last)
    }

    /// Adds records of the kind that is next; true where the piece is full.
    fn fill(&mut self, subject: &Subject, piece: &mut Piece) -> bool {
        let mesh = &self.mesh;
        // Where to go on within the kind, where the piece is full before its end.
        let (kind, rest) = match &self.place {
            SnapshotCursor::Clusters(from) => {
                let last = piece.add_all(subject, mesh.clusters_after(from.as_ref()), Record::Cluster);
                let rest = last.map(|last| SnapshotCursor::Clusters(Some(last.id.clone())));
                (Kind::Cluster, rest)
            }
            SnapshotCursor::Config => {
                if let Some(record) = mesh.record(Kind::Config, Config::ID) {
                    piece.add(subject, &record);
                }
                (Kind::Config, None)
            }
            SnapshotCursor::Peers(from) => {
                let last = piece.add_all(subject, mesh.peers_after(from.as_ref()), Record::Peer);
                let rest = last.map(|last| SnapshotCursor::Peers(Some(last.id.clone())));
                (Kind::Peer, rest)
            }
            SnapshotCursor::Operations(from) => {
                let last = piece.add_all(subject, mesh.operations_before(from.as_ref()), Record::Operation);
                let rest = last.map(|last| SnapshotCursor::Operations(Some(last.id.clone())));
                (Kind::Operation, rest)
            }
            SnapshotCursor::Approvals(from) => {
                let last = piece.add_all(subject, mesh.approvals_before(from.as_ref()), Record::Approval);
                let rest = last.map(|last| SnapshotCursor::Approvals(Some(last.id.clone())));
                (Kind::Approval, rest)
            }
            SnapshotCursor::Namespaces(from) => {
                let last = piece.add_all(subject, mesh.namespaces_after(from.as_ref()), Record::Namespace);
                let rest = last.map(|last| SnapshotCursor::Namespaces(Some(last.id.clone())));
                (Kind::Namespace, rest)
            }
            SnapshotCursor::Shards(from) => {
                let last = piece.add_all(subject, mesh.shards_after(from.as_ref()), Record::Shard);
                let rest = last.map(|last| SnapshotCursor::Shards(Some(last.id.clone())));
                (Kind::Shard, rest)
            }
            SnapshotCursor::Plans(from) => {
                let last = piece.add_all(subject, mesh.plans_before(from.as_ref()), Record::Plan);
                let rest = last.map(|last| SnapshotCursor::Plans(Some(last.id.clone())));
                (Kind::Plan, rest)
            }
            SnapshotCursor::Rebalancer => {
                if let Some(record) = mesh.record(Kind::Rebalancer, Rebalancer::ID) {
                    piece.add(subject, &record);
                }
                (Kind::Rebalancer, None)
            }
            SnapshotCursor::End => return true,
        };
        let full = rest.is_some();
        let next = KINDS
            .iter()
            .position(|known| *known == kind)
            .map_or(KINDS.len(), |at| at + 1);
        self.place = rest.unwrap_or_else(|| SnapshotCursor::of(subject, next));
        full
    }
}
