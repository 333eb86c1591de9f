//! Commands for peers, both those that an operator registers and those that join.

use serde::{Deserialize, Serialize};

use crate::{
    Hash, NamespaceId, PeerId, Revision, ServiceId,
    model::kinds::{Attributes, Health, PeerRules, PeerSpec},
};

/// Adds a peer. Rejected if the id is taken.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RegisterPeer {
    /// Unique in the mesh.
    pub id: PeerId,
    /// The peer's spec.
    pub spec: PeerSpec,
}

/// Sets and removes labels and metadata. Other keys are kept. Removing a missing key is not an error.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PatchPeer {
    /// The peer.
    pub id: PeerId,
    /// Labels to set.
    pub labels: Attributes,
    /// Metadata to set.
    pub metadata: Attributes,
    /// Labels to remove.
    pub remove_labels: Vec<String>,
    /// Metadata to remove.
    pub remove_metadata: Vec<String>,
}

/// Patches labels, metadata and the other fields of a peer's spec. Omitted fields keep their values.
///
/// No shards move. A new weight, region or zone affects placement when the peer's namespaces are next reshaped.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PatchPeerSpec {
    /// The peer, its labels and its metadata.
    pub attributes: PatchPeer,
    /// The new role; may be empty.
    pub role: Option<String>,
    /// The new region; may be empty.
    pub region: Option<String>,
    /// The new zone; may be empty.
    pub zone: Option<String>,
    /// Replaces the peer's endpoints. An empty list keeps them.
    pub endpoints: Vec<String>,
    /// The new weight, which sets the peer's share of work.
    pub weight: Option<u32>,
}

/// Removes a peer that holds nothing. Its history stays.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DeregisterPeer {
    /// The peer.
    pub id: PeerId,
}

/// Keeps new work away from a peer. A cordoned peer stays as it is.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct CordonPeer {
    /// The peer.
    pub id: PeerId,
}

/// Lets a cordoned peer accept new work again. An active peer is unchanged. Only `UndrainPeer` undoes a drain.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct UncordonPeer {
    /// The peer.
    pub id: PeerId,
}

/// Records health transitions of peers. Each names the previous health, so a deposed leader's outdated transition is
/// skipped.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ObservePeers {
    /// For each transition: the peer, its previous health and its new health.
    pub seen: Vec<(PeerId, Health, Health)>,
}

/// Registers a process as a peer of a service, under a new name or one that is free again.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct JoinPeer {
    /// The peer's name.
    pub id: PeerId,
    /// The service.
    pub service: ServiceId,
    /// The process's description of itself. An existing peer keeps its role and metadata, which only operators set.
    pub spec: PeerSpec,
    /// SHA-256 of the process's secret. An equal hash identifies the same process.
    pub secret_hash: Hash,
    /// The issue time of the caller's credential, in seconds since 1970.
    pub credential_issued_s: Option<u64>,
    /// The `health_since_ms` of a suspect peer with this name, if the leader found that its lease has expired.
    pub expired_since_ms: Option<u64>,
}

/// Records that a joined peer has stopped serving. It is dead at once, so its shards and its name are free.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct LeavePeer {
    /// The peer.
    pub id: PeerId,
    /// SHA-256 of the caller's secret. A late request of an earlier process must not end its successor.
    pub secret_hash: Hash,
}

/// Fences the next batch of shards after a takeover. The peer gets no lease until the last batch is done.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct FenceShards {
    /// The peer.
    pub id: PeerId,
}

/// Removes joined peers that have been dead for `join.forget_after` and hold nothing.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ForgetPeers {}

/// Joins a process that asks for a shorter lease than `presence.lease`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct JoinPeerWithLease {
    /// The join.
    pub join: JoinPeer,
    /// The lease, in ms. A repeated join keeps the first one.
    pub lease_ms: u64,
}

/// Joins a process that can serve the shards of elastic namespaces.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct JoinPeerWithRanges {
    /// The join.
    pub join: JoinPeer,
    /// The lease that it asks for, in ms. A repeated join keeps the first one.
    pub lease_ms: Option<u64>,
}

/// Records that a joined peer's process has exited without leaving.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReportCrash {
    /// The peer, and the secret of the process.
    pub leave: LeavePeer,
    /// The time for which the peer keeps its shards for a successor, in ms.
    pub keep_for_ms: u64,
}

/// Frees the shards of crashed peers whose successor has not joined in time.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct EndRestartWaits {}

/// Joins a process that reports its request rules.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct JoinPeerWithRules {
    /// The join.
    pub join: JoinPeer,
    /// The lease that it asks for, in ms. A repeated join keeps the first one.
    pub lease_ms: Option<u64>,
    /// True if it can serve the shards of elastic namespaces.
    pub accepts_ranges: bool,
    /// Its request rules.
    pub requests: PeerRules,
    /// The revision of its last answered heartbeat, if the process has joined before.
    pub last_heartbeat: Option<Revision>,
}

/// Records that a joined peer had to kill a process of its service before that had saved its changes.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReportUnsaved {
    /// The peer.
    pub id: PeerId,
    /// SHA-256 of the caller's secret.
    pub secret_hash: Hash,
    /// A namespace of the peer's service.
    pub namespace: NamespaceId,
    /// The first and the last hash of each range of keys whose changes may be lost.
    pub ranges: Vec<(u64, u64)>,
    /// The reason, in the peer's words.
    pub detail: String,
}
