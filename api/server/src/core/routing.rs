//! The routing table, the list of nodes, and the methods that any cluster serves.

use http::{HeaderMap, HeaderValue};
use prost::Message as _;
use proto::{methods::Method, names, v1};
use statemachine::{ClusterId, MeshState, Role, audit::request_hash, cluster::FenceCause};
use tonic::metadata::BinaryMetadataValue;

use super::Core;
use crate::error::endpoint;

/// Clients spread their retries over [`SPREAD_STEP_MS`] for each so many connections: 4,000 retries a second.
const SPREAD_STEP_CONNECTIONS: i64 = 256;
const SPREAD_STEP_MS: i64 = 64;
/// The most that strain raises the spread to. More would only delay the return of the last clients.
const STRAINED_SPREAD_MAX_MS: i64 = 5_000;

/// Returns true if the method concerns only the responding cluster, so that a cluster of any role serves it.
pub(crate) fn is_cluster_local(method: &Method) -> bool {
    matches!(
        method.action.split_once('.'),
        Some(
            (
                "status" | "members" | "leader" | "alarms" | "backup" | "node" | "auth",
                _
            ) | (
                "replication",
                "status" | "tail" | "trail" | "reseed" | "hand_over" | "deliver"
            ) | ("upgrade", "status")
                | ("sessions", "get")
        )
    )
}

/// Returns true if the method makes another cluster active.
pub(crate) fn is_failover(method: &Method) -> bool {
    matches!(
        method.action.as_str(),
        "clusters.promote" | "clusters.demote" | "clusters.failback"
    )
}

/// Returns the API addresses of a cluster as it reported them; none unless it is enrolled.
pub(crate) fn addresses<'a>(mesh: &'a MeshState, id: &ClusterId) -> &'a [String] {
    mesh.enrolled(id).map_or(&[], |enrolled| &enrolled.api_endpoints)
}

/// Returns [`addresses`] as `https://host:port`.
pub(crate) fn endpoints(mesh: &MeshState, id: &ClusterId) -> Vec<String> {
    addresses(mesh, id).iter().map(|address| endpoint(address)).collect()
}

impl Core {
    /// Returns the least time over which this node's clients spread their retries. It is zero in a small mesh.
    pub(crate) fn spread_ms(&self) -> i64 {
        self.metrics.connections.get() / SPREAD_STEP_CONNECTIONS * SPREAD_STEP_MS
    }

    /// Adds the headers by which peers and routers choose a node and spread their retries.
    pub(crate) fn put_nodes(&self, method: Option<&Method>, headers: &mut HeaderMap) {
        let spread_ms = self.spread_ms();
        if spread_ms > 0 {
            // Clients derive their timeouts from the spread. An abandoned call or connection would only add work.
            let queue_ms = i64::try_from(self.facts.queue_time().as_millis()).unwrap_or(i64::MAX);
            let spread_ms = spread_ms.max(queue_ms.min(STRAINED_SPREAD_MAX_MS));
            headers.insert(names::SPREAD_MS, spread_ms.into());
        }
        let wants_list = method.is_some_and(|method| matches!(method.action.as_str(), "shards.watch" | "auth.can-i"));
        // Clients take the list as proof that this node can serve their watches.
        if !wants_list || self.unready_reason().is_some() {
            return;
        }
        let mut list = v1::NodeEndpoints {
            cluster: self.cluster.to_string(),
            ..v1::NodeEndpoints::default()
        };
        for member in &self.status.borrow().members {
            if member.voter {
                list.voters.push(endpoint(&member.api));
            } else if member.read_only {
                list.read_only.push(endpoint(&member.api));
            }
        }
        let value = BinaryMetadataValue::from_bytes(&list.encode_to_vec());
        if let Ok(value) = HeaderValue::from_bytes(value.as_encoded_bytes()) {
            headers.insert(names::NODES_BIN, value);
        }
    }

    /// Returns the routing table, or `None` if the mesh has no topology.
    pub(crate) fn routing(&self) -> Option<v1::Routing> {
        let view = self.handle.view();
        let (state, mesh) = (view.state(), &view.state().mesh);
        let topology = mesh.topology()?;
        let newer = state.cluster.fence().filter(|fence| fence.term > mesh.term());
        let (active, term) = match newer.map(|fence| (&fence.cause, fence.term)) {
            Some((FenceCause::Superseded { by }, term)) => (Some(by), term),
            Some((FenceCause::Recovered | FenceCause::RolledBack, _)) | None => (mesh.active_cluster(), mesh.term()),
        };
        let active = active.filter(|active| **active != self.cluster || state.role() == Role::Active);
        let cluster = |id: &ClusterId| v1::routing::Cluster {
            id: id.to_string(),
            endpoints: endpoints(mesh, id),
        };
        let table = v1::Routing {
            root: mesh.root_timeline()?.to_string(),
            epoch: term.epoch.0,
            turn: term.turn,
            active: active.map(ToString::to_string).unwrap_or_default(),
            clusters: topology.clusters.keys().map(cluster).collect(),
            ..v1::Routing::default()
        };
        let hash = request_hash(&[&table.encode_to_vec()]);
        Some(v1::Routing {
            // 53 bits, which a JSON number holds exactly.
            version: (u64::from_be_bytes(*hash.0.first_chunk()?) >> 11).max(1),
            mesh: self.mesh().to_string(),
            // A revision of a superseded history must not outrank the tables of the new term.
            revision: if term == mesh.term() {
                topology.meta.changed.revision.0
            } else {
                0
            },
            answered_by: self.cluster.to_string(),
            ..table
        })
    }
}
