//! The simulation's direct client protocol, and its server side.
//!
//! It stands in for the API, with one frame each way on a plain stream. That is enough to lose requests and responses
//! as a real connection does. The state machine implements idempotency, ETags and all other semantics.

use std::{io, sync::Arc, time::Duration};

use raft::{
    Consistency, Error, Handle,
    env::{BoxStream, Listen},
};
use serde::{Deserialize, Serialize, de::DeserializeOwned};
use statemachine::{
    ApplyOutcome, Command, Conditions, Hash, NodeId, Origin, Outcome, PeerId, RecordedUnit, Request, Revision,
    codec::{self, Format},
    record::{Kind, Peer, Record},
};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    time::Instant,
};

use super::topology::host;
use crate::world::history::PeerSnapshot;

/// The label that holds a register's value.
pub const VALUE: &str = "value";
/// Maximum size of a frame.
const FRAME_BYTES_MAX: usize = 1 << 20;

/// A request.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub enum ClientRequest {
    /// Commits a command.
    Propose {
        /// The client's identity and idempotency key.
        origin: Box<Origin>,
        /// The preconditions.
        conditions: Conditions,
        /// The command.
        command: Box<Command>,
        /// The timeout on the node.
        within_ms: u64,
    },
    /// Reads a peer.
    Read {
        /// The peer.
        peer: PeerId,
        /// True for a linearizable read, false for a local one.
        linearizable: bool,
        /// The timeout on the node.
        within_ms: u64,
    },
}

impl From<&Peer> for PeerSnapshot {
    fn from(peer: &Peer) -> Self {
        Self {
            version: peer.meta.version,
            etag: peer.meta.etag().to_string(),
            value: peer.spec.labels.get(VALUE).map(str::to_owned),
            status: format!("{:?}", peer.status),
        }
    }
}

/// The outcome of a recorded command.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum CommandOutcome {
    /// It took effect.
    Applied,
    /// It was a retry of the command at this revision.
    Replayed(Revision),
    /// It was rejected with this code.
    Rejected(String),
}

/// A response.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub enum Reply {
    /// The command was recorded.
    Recorded(Revision, Hash, CommandOutcome),
    /// The result of a read.
    Read(Revision, Hash, Option<PeerSnapshot>),
    /// The node is not the leader. Includes the leader, if known.
    NotLeader(Option<NodeId>),
    /// The request failed.
    Failed {
        /// The error message.
        why: String,
        /// True if it may have taken effect anyway.
        maybe_applied: bool,
    },
}

/// Sends one frame.
///
/// # Errors
/// The stream broke.
pub async fn send<T: Serialize>(stream: &mut BoxStream, message: &T) -> io::Result<()> {
    let bytes = codec::encode(Format::Wire, message);
    let length = u32::try_from(bytes.len()).map_err(io::Error::other)?;
    stream.write_all(&[&length.to_be_bytes()[..], &bytes].concat()).await
}

/// Receives one frame.
///
/// # Errors
/// The stream broke or ended, or the frame cannot be decoded.
pub async fn receive<T: DeserializeOwned>(stream: &mut BoxStream) -> io::Result<T> {
    let length = stream.read_u32().await? as usize;
    if length > FRAME_BYTES_MAX {
        return Err(io::Error::new(
            io::ErrorKind::InvalidData,
            format!("a frame of {length} bytes"),
        ));
    }
    let mut bytes = vec![0; length];
    stream.read_exact(&mut bytes).await?;
    codec::decode(Format::Wire, &bytes).map_err(io::Error::other)
}

/// Returns the address at which a node serves this protocol.
pub fn address(node: NodeId) -> String {
    format!("{}:7300", host(node))
}

/// Serves clients until the future is dropped.
pub async fn serve(mut listener: Box<dyn Listen>, handle: Handle) {
    while let Ok((stream, _)) = listener.accept().await {
        tokio::spawn(serve_connection(stream, handle.clone()));
    }
}

async fn serve_connection(mut stream: BoxStream, handle: Handle) {
    while let Ok(request) = receive(&mut stream).await {
        let reply = handle_request(&handle, request).await;
        if send(&mut stream, &reply).await.is_err() {
            break;
        }
    }
}

async fn handle_request(handle: &Handle, client_request: ClientRequest) -> Reply {
    match client_request {
        ClientRequest::Propose {
            origin,
            conditions,
            command,
            within_ms,
        } => {
            let request = Request {
                origin: *origin,
                conditions,
                command: *command,
            };
            match handle
                .propose(request, Instant::now() + Duration::from_millis(within_ms))
                .await
            {
                Ok(committed) => outcome_reply(committed.outcome),
                Err(error) => error_reply(&error),
            }
        }
        ClientRequest::Read {
            peer,
            linearizable,
            within_ms,
        } => {
            let consistency = if linearizable {
                Consistency::Linearizable
            } else {
                Consistency::Local
            };
            match handle
                .read(consistency, Instant::now() + Duration::from_millis(within_ms))
                .await
            {
                Ok(view) => {
                    let mesh = &view.state().mesh;
                    let seen = mesh.peer(&peer).map(PeerSnapshot::from);
                    Reply::Read(mesh.position().revision, mesh.chain(), seen)
                }
                Err(error) => error_reply(&error),
            }
        }
    }
}

fn outcome_reply(applied: ApplyOutcome) -> Reply {
    match applied {
        ApplyOutcome::Recorded(recorded) => {
            let outcome = match &recorded.unit.outcome {
                Outcome::Applied { .. } => CommandOutcome::Applied,
                Outcome::Rejected(rejection) => CommandOutcome::Rejected(rejection.code().to_owned()),
                Outcome::Replayed { of } => CommandOutcome::Replayed(*of),
                // The simulation has no approval policy. To the client, a staged command is not done.
                Outcome::Staged { .. } => CommandOutcome::Rejected("pending_approval".to_owned()),
            };
            Reply::Recorded(recorded.unit.position.revision, recorded.chain, outcome)
        }
        ApplyOutcome::Refused(rejection) => Reply::Failed {
            why: rejection.code().to_owned(),
            maybe_applied: false,
        },
        ApplyOutcome::AlreadyApplied
        | ApplyOutcome::ReplicationRefused(_)
        | ApplyOutcome::Cluster(_)
        | ApplyOutcome::Batch(_)
        | ApplyOutcome::Seed(_) => Reply::Failed {
            why: "unexpected response type".to_owned(),
            maybe_applied: true,
        },
    }
}

fn error_reply(error: &Error) -> Reply {
    match error {
        Error::NotLeader { leader } => Reply::NotLeader(leader.as_ref().map(|leader| leader.node)),
        _ => Reply::Failed {
            why: error.to_string(),
            maybe_applied: error.maybe_applied(),
        },
    }
}

/// Returns the id and new state of each peer that a unit changes. The state is `None` for a removed peer.
pub fn peers_after(recorded: &Arc<RecordedUnit>) -> impl Iterator<Item = (String, Option<PeerSnapshot>)> {
    recorded.unit.changes().iter().filter_map(|change| {
        let (kind, id) = change.key()?;
        (kind == Kind::Peer).then(|| {
            let after = match &change.after {
                Some(Record::Peer(peer)) => Some(PeerSnapshot::from(&**peer)),
                _ => None,
            };
            (id, after)
        })
    })
}
