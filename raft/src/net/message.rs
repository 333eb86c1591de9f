//! Messages of the node-to-node protocol.
//!
//! The order of variants and fields defines the encoding. Add new variants at the end, with a new
//! [version](super::version), and send them only to nodes that support it.

use std::fmt;

use serde::{Deserialize, Serialize};
use statemachine::codec::{self, Format};
use statemachine::{Hash, Rejection};

use crate::net::identity::RefusalCode;
use crate::net::pace::Pace;
use crate::state::rows::CurrentRow;
use crate::types::{Endpoint, LogIdRow, VoteRow};

/// Number of variants of [`Message`].
const MESSAGES: u32 = 32;

/// The purpose of a connection.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Hash, Serialize, Deserialize)]
pub(crate) enum Lane {
    Append,
    Control,
    Snapshot,
}

/// A request or response.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub(crate) enum Message {
    /// The first frame of a connection.
    Hello {
        protocol: u32,
        mesh: String,
        cluster: String,
        from: u64,
        to: u64,
        lane: Lane,
    },
    /// The hello is accepted.
    Welcome {
        protocol: u32,
    },
    /// Refuses or terminates the connection, which is then closed.
    Refused {
        code: RefusalCode,
        detail: String,
    },
    /// Appends entries, whose rows are the parts. `session` identifies an append stream on the connection. After an
    /// error, the rest of the session is ignored.
    Append {
        session: u64,
        vote: VoteRow,
        prev: Option<LogIdRow>,
        commit: Option<LogIdRow>,
    },
    Appended(AppendOutcome),
    Vote {
        pre: bool,
        vote: VoteRow,
        last: Option<LogIdRow>,
        transfer: bool,
    },
    Voted {
        vote: VoteRow,
        granted: bool,
        last: Option<LogIdRow>,
    },
    /// Asks the receiver to take over leadership.
    Transfer {
        from: VoteRow,
        to: u64,
        last: Option<LogIdRow>,
    },
    Transferred(TransferOutcome),
    /// Requests the log index that covers all writes acknowledged so far.
    ReadIndex,
    ReadIndexIs {
        index: u64,
    },
    /// Starts the snapshot that `current` describes.
    SnapshotBegin {
        current: CurrentRow,
    },
    /// Snapshot rows. The chunk is the only part.
    SnapshotChunk {
        number: u64,
    },
    /// All chunks are sent.
    SnapshotEnd {
        chunks: u64,
        vote: VoteRow,
    },
    /// Acknowledges the start of a snapshot, or a chunk.
    SnapshotTaken,
    SnapshotInstalled {
        vote: VoteRow,
    },
    /// Forwards a proposal to the leader, which stamps it. The entry is the only part.
    Propose {
        patience_ms: u64,
    },
    /// The proposal was committed and applied.
    Proposed {
        log_index: u64,
        revision: Option<u64>,
    },
    /// The proposal was not applied, and never will be.
    NotProposed {
        reason: String,
    },
    /// The request was understood but failed.
    Failed {
        reason: String,
    },
    /// Requests the receiver's vitals, with its digest at this revision.
    Checkup {
        revision: u64,
    },
    /// Never sent. It keeps the numbers of the later variants.
    CheckedUp(Vitals),
    /// Requests membership for the sender.
    Join {
        secret: Secret,
        endpoint: Endpoint,
    },
    /// The sender is now a member. Lists all members.
    Joined {
        members: Vec<(u64, Endpoint)>,
    },
    /// The receiver is not the leader. Names the leader if known.
    JoinElsewhere {
        leader: Option<(u64, Endpoint)>,
    },
    JoinRefused {
        refusal: JoinRefusal,
        detail: String,
    },
    /// The responder does not know this message number, which belongs to a later version. The decoder also returns this
    /// variant in place of an unknown message.
    Unsupported {
        message: u32,
    },
    /// Proves the sender's membership to a node that does not know it: see [`vouch`](super::vouch). Has no response.
    Vouch {
        sequence: u64,
        proof: Hash,
    },
    /// Asks for a read index, on the condition that the leader may serve the mesh. Sent only if the mesh has a topology.
    ReadActive,
    /// The leader refuses a read or a proposal, because it may not serve the mesh or is handing it over.
    Rejected {
        rejection: Box<Rejection>,
    },
    /// A checkup in a cluster that was seeded. The receiver reports a digest only if it has switched to the same seed.
    CheckupSeeded {
        revision: u64,
        seeded_at: u64,
    },
    /// The response to a checkup.
    CheckedUpWithPace(Vitals, Pace),
}

impl Message {
    /// Returns the content of a response to a checkup.
    pub(crate) fn into_report(self) -> Option<(Vitals, Pace)> {
        match self {
            Self::CheckedUpWithPace(vitals, pace) => Some((vitals, pace)),
            _ => None,
        }
    }

    /// Decodes a message. Returns [`Message::Unsupported`] for a message of a later version.
    pub(crate) fn decode(bytes: &[u8]) -> Result<Self, codec::Error> {
        match codec::variant(Format::Wire, bytes) {
            Some(message) if message >= MESSAGES => Ok(Self::Unsupported { message }),
            Some(_) | None => codec::decode(Format::Wire, bytes),
        }
    }
}

/// The secret of a join token. Never printed.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Secret(pub Vec<u8>);

impl fmt::Debug for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("(secret)")
    }
}

/// The result of an append.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) enum AppendOutcome {
    /// Durable up to here.
    Upto(Option<LogIdRow>),
    /// The log does not have this entry.
    Conflict(LogIdRow),
    /// A later leader or candidate is known.
    HigherVote(VoteRow),
}

/// The result of a leadership transfer.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) enum TransferOutcome {
    Accepted,
    VoteChanged {
        expected: VoteRow,
        actual: VoteRow,
    },
    LogNotFlushed {
        expected: Option<LogIdRow>,
        actual: Option<LogIdRow>,
    },
}

/// A node's report of its own health.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Vitals {
    /// Its wall clock at the request's arrival, in ms since 1970.
    pub wall_ms: u64,
    /// Its processing time in ms, on its own monotonic clock.
    pub held_ms: u64,
    /// Its digest at the requested revision. `None` if the node is behind, or the revision is too old.
    pub digest: Option<Hash>,
    /// Its last applied revision. 0 while it is being rebuilt, because it cannot vote then.
    pub revision: u64,
    /// The free space on its disk. `None` before it was measured.
    pub free_bytes: Option<u64>,
    /// True if the free space is too low.
    pub short: bool,
    /// The damage that it has found in its own state.
    pub corrupt: Option<String>,
}

/// The reason for rejecting a join request.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Hash, Serialize, Deserialize)]
pub enum JoinRefusal {
    /// The node was not invited, or its secret is wrong.
    TokenInvalid,
    /// The token has expired.
    TokenExpired,
    /// A node with other endpoints has used the token.
    TokenUsed,
    /// A member with its id has other endpoints.
    MemberExists,
    /// The node was permanently removed.
    NodeRemoved,
    /// The request is malformed.
    Malformed,
}

impl JoinRefusal {
    /// Returns the documented error code.
    pub fn code(self) -> &'static str {
        match self {
            Self::TokenInvalid => "join_token_invalid",
            Self::TokenExpired => "join_token_expired",
            Self::TokenUsed => "join_token_used",
            Self::MemberExists => "member_exists",
            Self::NodeRemoved => "node_removed",
            Self::Malformed => "invalid_argument",
        }
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[test]
    fn unknown_messages_are_distinguished_from_corrupt_ones() {
        let last = crate::net::golden::report_with_pace();
        let bytes = codec::encode(Format::Wire, &last);
        assert_eq!(codec::variant(Format::Wire, &bytes), Some(MESSAGES - 1));
        assert_eq!(Message::decode(&bytes), Ok(last));
        for message in [MESSAGES, 250, 70_000] {
            let later = codec::encode(Format::Wire, &(message, "unknown fields"));
            assert_eq!(Message::decode(&later), Ok(Message::Unsupported { message }));
        }
        assert!(Message::decode(&bytes[..bytes.len() - 1]).is_err());
        assert!(Message::decode(&[]).is_err());
    }
}
