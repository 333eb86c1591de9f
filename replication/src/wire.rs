//! The frames that clusters and the witness exchange. Enums grow only at their end.

pub(crate) mod fencing;
#[cfg(test)]
mod golden;
pub(crate) mod stream;

use bytes::Bytes;
use serde::{Deserialize, Serialize, de::DeserializeOwned};
use statemachine::codec::{self, Format};
use statemachine::{ClusterId, MeshId, TimelineId};

/// The largest payload of a call or its response, in bytes.
pub const PAYLOAD_BYTES_MAX: usize = 10 << 20;

/// A request or a response, with its sender.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct Frame<T> {
    pub header: Header,
    pub body: T,
}

impl<T: Serialize + DeserializeOwned> Frame<T> {
    pub fn encode(&self) -> Bytes {
        codec::encode(Format::Link, self).into()
    }

    pub fn decode(payload: &[u8]) -> Result<Self, Refusal> {
        if payload.len() > PAYLOAD_BYTES_MAX {
            let why = format!("it has {} bytes, and the limit is {PAYLOAD_BYTES_MAX}", payload.len());
            return Err(Refusal::Unreadable(why));
        }
        codec::decode(Format::Link, payload).map_err(|error| Refusal::Unreadable(error.to_string()))
    }
}

/// The sender of a frame.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Header {
    pub mesh: MeshId,
    /// The mesh's first timeline, which distinguishes meshes of one name. `None` if the sender has no state yet.
    pub root: Option<TimelineId>,
    /// `None` for the witness.
    pub cluster: Option<ClusterId>,
    /// The highest feature level that all of the sender's nodes support.
    pub level: u32,
}

impl Header {
    /// Checks that the far side belongs to this side's mesh.
    pub fn check_same_mesh(&self, remote: &Self) -> Result<(), Refusal> {
        if self.mesh != remote.mesh {
            return Err(Refusal::OtherMesh(self.mesh.clone(), remote.mesh.clone()));
        }
        match self.root.zip(remote.root) {
            Some((own, remote)) if own != remote => Err(Refusal::OtherRoot(own, remote)),
            _ => Ok(()),
        }
    }
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) enum Request {
    Stream(stream::Request),
    Fencing(fencing::Request),
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) enum Response {
    /// The receiver does not lead its cluster. Holds the leader's API endpoint, if known.
    NotLeader(Option<String>),
    /// A transient failure.
    Unavailable(String),
    Refused(Refusal),
    Stream(stream::Response),
    Fencing(fencing::Response),
}

impl From<raft::Error> for Response {
    fn from(error: raft::Error) -> Self {
        match error {
            raft::Error::NotLeader { leader } => Self::NotLeader(leader.map(|leader| leader.api)),
            error => Self::Unavailable(error.to_string()),
        }
    }
}

/// A refusal that lasts until an operator acts. Both sides show the same text.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error, Serialize, Deserialize)]
pub(crate) enum Refusal {
    #[error("other_mesh: one side belongs to mesh {0}, the other to mesh {1}; correct `[replication] follow`")]
    OtherMesh(MeshId, MeshId),
    #[error(
        "other_mesh: the two sides were initialized separately (first timelines {0} and {1}); \
         start the new cluster on empty data directories with `[replication] follow`"
    )]
    OtherRoot(TimelineId, TimelineId),
    #[error("no_descriptor: the mesh has no descriptor of cluster {0}")]
    NoDescriptor(ClusterId),
    #[error(
        "older_feature_level: a node of {cluster} supports feature level {found}, and the mesh needs {needed}; \
         upgrade the nodes of {cluster}"
    )]
    OlderLevel {
        cluster: ClusterId,
        found: u32,
        needed: u32,
    },
    /// Only an active cluster of release 0.5.0 sends this.
    #[error("upgrade_not_finalized: the mesh is at feature level {found}, and replication needs {needed}")]
    NotFinalized { found: u32, needed: u32 },
    #[error("wrong_sender: the certificate names cluster {0}, and the message does not")]
    WrongSender(ClusterId),
    #[error("not_enrolled: {0}")]
    NotEnrolled(String),
    #[error("unreadable_message: {0}")]
    Unreadable(String),
    /// Refused by the transport: certificate, identity or attestation.
    #[error("connection_refused: {0}")]
    Connection(String),
}

impl Refusal {
    /// Returns the command that the operator runs next.
    pub fn next_command(&self) -> String {
        match self {
            Self::NoDescriptor(cluster) => format!("mesh clusters apply {cluster} --region REGION --owner OWNER"),
            Self::OlderLevel { cluster, .. } => format!("mesh upgrade status --in-cluster {cluster}"),
            Self::NotFinalized { .. } | Self::Unreadable(_) => "mesh upgrade status".to_owned(),
            Self::NotEnrolled(_) => "mesh clusters list".to_owned(),
            Self::OtherMesh(..) | Self::OtherRoot(..) | Self::WrongSender(_) | Self::Connection(_) => {
                "meshkit-node --config node.toml --check-config".to_owned()
            }
        }
    }
}
