//! Authenticates nodes by certificate, and defines the refusal codes.

use std::fmt;
use std::sync::atomic::{AtomicU64, Ordering};

use serde::{Deserialize, Serialize};
use statemachine::{ClusterId, MeshId, NodeId};

use crate::env::PeerIdentity;

/// The ids of a node, its cluster and its mesh.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Identity {
    /// The mesh.
    pub mesh: MeshId,
    /// The cluster.
    pub cluster: ClusterId,
    /// The node.
    pub node: NodeId,
}

impl Identity {
    /// Returns the SPIFFE id of a node of this cluster.
    pub fn uri_of(&self, node: NodeId) -> String {
        format!("spiffe://{}/cluster/{}/node/{node}", self.mesh, self.cluster)
    }
}

impl fmt::Display for Identity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.uri_of(self.node))
    }
}

/// Why a node-to-node connection is refused.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Hash, Serialize, Deserialize)]
pub enum RefusalCode {
    /// The sender presented no certificate.
    NoCertificate,
    /// The certificate belongs to a client or peer, or is not a mesh certificate.
    NotANode,
    /// The certificate belongs to a node of another mesh.
    ForeignMesh,
    /// The certificate belongs to a node of another cluster of this mesh.
    ForeignCluster,
    /// The certificate does not match the node named in the hello or in a message.
    WrongNode,
    /// The sender meant to reach another node.
    WrongTarget,
    /// The node was removed from the cluster.
    Removed,
    /// The sender uses an incompatible protocol.
    Protocol,
    /// The connection limit is reached.
    TooMany,
    /// The certificate has expired.
    Expired,
    /// The sender's data directory is a stale copy, or not the one that the cluster has recorded.
    StaleDirectory,
    /// This node has no data yet, and its join token does not name the sender.
    NotPinned,
    /// The sender is not a known member, and has not proved its membership.
    NotAMember,
    /// The certificate's key was replaced.
    OldKey,
}

impl RefusalCode {
    /// Every code.
    pub const ALL: [Self; 14] = [
        Self::NoCertificate,
        Self::NotANode,
        Self::ForeignMesh,
        Self::ForeignCluster,
        Self::WrongNode,
        Self::WrongTarget,
        Self::Removed,
        Self::Protocol,
        Self::TooMany,
        Self::Expired,
        Self::StaleDirectory,
        Self::NotPinned,
        Self::NotAMember,
        Self::OldKey,
    ];

    /// Returns the name used in logs and metrics.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::NoCertificate => "no_certificate",
            Self::NotANode => "not_a_node",
            Self::ForeignMesh => "foreign_mesh",
            Self::ForeignCluster => "foreign_cluster",
            Self::WrongNode => "wrong_node",
            Self::WrongTarget => "wrong_target",
            Self::Removed => "removed",
            Self::Protocol => "protocol",
            Self::TooMany => "too_many",
            Self::Expired => "expired",
            Self::StaleDirectory => "stale_directory",
            Self::NotPinned => "not_pinned",
            Self::NotAMember => "not_a_member",
            Self::OldKey => "old_key",
        }
    }
}

impl fmt::Display for RefusalCode {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

/// Counts of refused connections, by code.
#[derive(Debug, Default)]
pub struct RefusalCounters([AtomicU64; RefusalCode::ALL.len()]);

impl RefusalCounters {
    /// Returns the count for a code.
    pub fn get(&self, code: RefusalCode) -> u64 {
        self.slot(code).map_or(0, |slot| slot.load(Ordering::Relaxed))
    }

    pub(crate) fn increment(&self, code: RefusalCode) {
        if let Some(slot) = self.slot(code) {
            slot.fetch_add(1, Ordering::Relaxed);
        }
    }

    fn slot(&self, code: RefusalCode) -> Option<&AtomicU64> {
        RefusalCode::ALL
            .iter()
            .position(|c| *c == code)
            .and_then(|at| self.0.get(at))
    }
}

/// A refusal code and its message.
pub(crate) type Refusal = (RefusalCode, String);

/// Returns the node id in a certificate, if it belongs to `own`'s cluster.
pub(crate) fn authenticate_node(own: &Identity, presented: Option<&PeerIdentity>) -> Result<NodeId, Refusal> {
    let Some(presented) = presented else {
        return Err((RefusalCode::NoCertificate, "a node certificate is required".into()));
    };
    let not_a_node = || {
        (
            RefusalCode::NotANode,
            format!("{} is not a node", shorten(&presented.uri)),
        )
    };
    let path = presented.uri.strip_prefix("spiffe://").ok_or_else(not_a_node)?;
    let parts: Vec<&str> = path.split('/').collect();
    let [mesh, "cluster", cluster, "node", node] = parts[..] else {
        return Err(not_a_node());
    };
    let node: u64 = node.parse().map_err(|_| not_a_node())?;
    // One spelling per node: no leading zeros or signs.
    if !path.ends_with(&format!("/{node}")) {
        return Err(not_a_node());
    }
    if mesh != own.mesh.as_str() {
        let detail = format!(
            "this is mesh {}, but the certificate belongs to {}",
            own.mesh,
            shorten(mesh)
        );
        return Err((RefusalCode::ForeignMesh, detail));
    }
    if cluster != own.cluster.as_str() {
        let detail = format!(
            "this is cluster {}, but the certificate belongs to {}",
            own.cluster,
            shorten(cluster)
        );
        return Err((RefusalCode::ForeignCluster, detail));
    }
    Ok(NodeId(node))
}

/// Checks that a certificate has not expired at `now_s`, in seconds since 1970.
pub(crate) fn check_not_expired(presented: Option<&PeerIdentity>, now_s: u64) -> Result<(), Refusal> {
    match presented {
        Some(presented) if presented.has_expired(now_s) => Err((
            RefusalCode::Expired,
            format!(
                "the certificate of {} has expired: renew it with `meshkit-node certs renew`, or check the clocks",
                shorten(&presented.uri)
            ),
        )),
        _ => Ok(()),
    }
}

/// Truncates and escapes untrusted text for a log line.
fn shorten(text: &str) -> String {
    text.chars().take(128).flat_map(char::escape_default).collect()
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    fn judge(uri: &str) -> Result<NodeId, RefusalCode> {
        let own = Identity {
            mesh: MeshId::new("m1").unwrap(),
            cluster: ClusterId::new("c1").unwrap(),
            node: NodeId(1),
        };
        let shown = PeerIdentity::without_certificate(uri);
        authenticate_node(&own, Some(&shown)).map_err(|(code, _)| code)
    }

    #[test]
    fn only_nodes_of_this_cluster_pass() {
        assert_eq!(judge("spiffe://m1/cluster/c1/node/2"), Ok(NodeId(2)));
        assert_eq!(judge("spiffe://m2/cluster/c1/node/2"), Err(RefusalCode::ForeignMesh));
        assert_eq!(judge("spiffe://m1/cluster/c2/node/2"), Err(RefusalCode::ForeignCluster));
        for other in [
            "spiffe://m1/client/alice",
            "spiffe://m1/peer/p1",
            "spiffe://m1/cluster/c1/node/02",
            "spiffe://m1/cluster/c1/node/+2",
            "spiffe://m1/cluster/c1/node/2/x",
            "spiffe://m1/cluster/c1/node/",
            "https://m1/cluster/c1/node/2",
            "",
        ] {
            assert_eq!(judge(other), Err(RefusalCode::NotANode), "{other}");
        }
    }

    #[test]
    fn certificate_is_valid_through_its_last_second() {
        let ends = |not_after_s| PeerIdentity {
            not_after_s,
            ..PeerIdentity::without_certificate("spiffe://m1/cluster/c1/node/2")
        };
        assert!(check_not_expired(Some(&ends(Some(100))), 100).is_ok());
        let refusal = check_not_expired(Some(&ends(Some(100))), 101).unwrap_err();
        assert_eq!(refusal.0, RefusalCode::Expired);
        assert!(refusal.1.contains("meshkit-node certs renew"), "{}", refusal.1);
        assert!(check_not_expired(Some(&ends(None)), u64::MAX).is_ok());
    }

    #[test]
    fn refusals_are_counted_by_code() {
        let counters = RefusalCounters::default();
        counters.increment(RefusalCode::Removed);
        counters.increment(RefusalCode::Removed);
        assert_eq!(
            (counters.get(RefusalCode::Removed), counters.get(RefusalCode::Protocol)),
            (2, 0)
        );
    }
}
