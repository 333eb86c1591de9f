//! Converts records to the messages of the contract.

use proto::v1;
use serving::{Outage, State};
use statemachine::{Epoch, MeshState, NamespaceId, PeerId, Record, record::Shard};

pub(crate) use api_records::{
    approval, audit, change, checked_duration, checkpoint, choice, cluster, cluster_phase, config, duration, guardrail,
    has_status, hash_range, is_in_state, namespace, namespace_phase, operation, ownership, peer, peer_load,
    peer_status, plan, plan_head, plan_state, rebalancer, setting_text, shard, shard_status, time, version_vector,
};

/// Converts a shard, with its token in the given mesh epoch. The record holds only the epoch of its last change.
pub(crate) fn shard_in_epoch(found: &Shard, epoch: Epoch) -> v1::Shard {
    let mut message = shard(found);
    if let Some(token) = &mut message.token {
        token.mesh_epoch = epoch.0;
    }
    message
}

/// Converts a shard's outage. `None` means that it is served.
pub(crate) fn serving(outage: Option<&Outage>) -> v1::Serving {
    let state = match outage.map(|outage| outage.state) {
        None => v1::serving::State::Served,
        Some(State::Uncertain) => v1::serving::State::Uncertain,
        Some(State::Unserved) => v1::serving::State::Unserved,
        Some(State::Stopped) => v1::serving::State::Stopped,
    };
    let peer = outage.and_then(|outage| outage.peer.as_ref());
    v1::Serving {
        state: state.into(),
        since: outage.map(|outage| time(outage.since_ms)),
        cause: outage.map_or("", |outage| outage.cause.as_str()).to_owned(),
        detail: outage.map(Outage::describe).unwrap_or_default(),
        peer: peer.map(ToString::to_string).unwrap_or_default(),
    }
}

/// Returns the endpoints of a peer; empty if there is no such peer.
pub(crate) fn peer_endpoints(mesh: &MeshState, id: &str) -> Vec<String> {
    let peer = PeerId::new(id).ok().and_then(|id| mesh.peer(&id));
    peer.map(|peer| peer.spec.endpoints.clone()).unwrap_or_default()
}

/// Adds the endpoints of the owner and the readers, and the namespace's ownership policy and shard count, all from
/// `current`.
///
/// If the shard's namespace was deleted, the last two stay unset, even if a newer namespace has its name.
pub(crate) fn add_routing(shard: &mut v1::Shard, current: &MeshState) {
    shard.owner_endpoints = peer_endpoints(current, &shard.owner);
    let readers = shard.readers.iter().map(|peer| v1::shard::ReaderEndpoints {
        peer: peer.clone(),
        endpoints: peer_endpoints(current, peer),
    });
    shard.reader_endpoints = readers.collect();
    let namespace = NamespaceId::new(&shard.namespace)
        .ok()
        .and_then(|id| current.namespace(&id));
    if let Some(namespace) = namespace.filter(|namespace| namespace.meta.created.revision.0 <= shard.created_revision) {
        shard.ownership = ownership(namespace.ownership).into();
        shard.shard_count = namespace.spec.shards;
    }
}

/// A response message for a mutation or a read of one record.
pub(crate) trait FromRecord: Sized {
    /// Converts a record. Returns `None` if it is of another kind.
    fn from_record(record: &Record) -> Option<Self>;

    /// Converts a record whose body is stored as a second record.
    fn from_head_and_body(head: &Record, _body: &Record) -> Option<Self> {
        Self::from_record(head)
    }
}

impl FromRecord for v1::RebalancePlan {
    fn from_record(record: &Record) -> Option<Self> {
        match record {
            Record::Plan(found) => Some(plan_head(found)),
            _ => None,
        }
    }

    fn from_head_and_body(head: &Record, body: &Record) -> Option<Self> {
        match (head, body) {
            (Record::Plan(head), Record::PlanBody(stored)) => Some(plan(head, &stored.body)),
            _ => None,
        }
    }
}

impl FromRecord for v1::Peer {
    fn from_record(record: &Record) -> Option<Self> {
        match record {
            Record::Peer(found) => Some(peer(found)),
            _ => None,
        }
    }
}

impl FromRecord for v1::Namespace {
    fn from_record(record: &Record) -> Option<Self> {
        match record {
            Record::Namespace(found) => Some(namespace(found)),
            _ => None,
        }
    }
}

impl FromRecord for v1::Shard {
    fn from_record(record: &Record) -> Option<Self> {
        match record {
            Record::Shard(found) => Some(shard(found)),
            _ => None,
        }
    }
}

impl FromRecord for v1::Approval {
    fn from_record(record: &Record) -> Option<Self> {
        match record {
            Record::Approval(found) => Some(approval(found)),
            _ => None,
        }
    }
}

impl FromRecord for v1::Operation {
    fn from_record(record: &Record) -> Option<Self> {
        match record {
            Record::Operation(found) => Some(operation(found)),
            _ => None,
        }
    }
}

impl FromRecord for v1::Cluster {
    fn from_record(record: &Record) -> Option<Self> {
        match record {
            Record::Cluster(found) => Some(cluster(found)),
            _ => None,
        }
    }
}

impl FromRecord for v1::Config {
    fn from_record(record: &Record) -> Option<Self> {
        match record {
            Record::Config(found) => Some(config(found)),
            _ => None,
        }
    }
}

impl FromRecord for v1::FeatureLevel {
    fn from_record(record: &Record) -> Option<Self> {
        match record {
            Record::Mesh(found) => Some(Self {
                feature_level: found.feature_level,
                etag: found.meta.etag().to_string(),
            }),
            _ => None,
        }
    }
}

impl FromRecord for v1::Compaction {
    fn from_record(record: &Record) -> Option<Self> {
        match record {
            Record::Mesh(found) => Some(Self {
                oldest_revision: found.floor.0,
                etag: found.meta.etag().to_string(),
                history_loss: None,
            }),
            _ => None,
        }
    }
}
