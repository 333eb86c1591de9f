//! What nodes say to each other.
//!
//! The order of variants and fields is the encoding: new variants go to the end, with a new [version](super::version), and
//! are sent only to nodes that speak it.

use std::fmt;

use serde::{Deserialize, Serialize};
use statemachine::codec::{self, Format};
use statemachine::{Hash, Rejection};

use crate::net::identity::RefusalCode;
use crate::state::rows::Current;
use crate::types::{Endpoint, LogIdRow, VoteRow};

/// Number of variants of [`Message`].
const MESSAGES: u32 = 31;

/// What a connection is used for.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Hash, Serialize, Deserialize)]
pub(crate) enum Lane {
    Append,
    Control,
    Snapshot,
}

/// A request, or an answer to one.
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
    /// The connection is refused, or ended, and closed.
    Refused {
        code: RefusalCode,
        detail: String,
    },
    /// Entries; their rows are the parts. `session` numbers the append streams of a connection:
    /// after an error the rest of the session is void.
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
    /// Take over leadership.
    Transfer {
        from: VoteRow,
        to: u64,
        last: Option<LogIdRow>,
    },
    Transferred(TransferOutcome),
    /// From which log index on does a read see everything acknowledged before now?
    ReadIndex,
    ReadIndexIs {
        index: u64,
    },
    /// A snapshot begins. `current` describes it.
    SnapshotBegin {
        current: Current,
    },
    /// Rows; the chunk is the only part.
    SnapshotChunk {
        number: u64,
    },
    /// All chunks are sent.
    SnapshotEnd {
        chunks: u64,
        vote: VoteRow,
    },
    /// The begin or the chunk was taken.
    SnapshotTaken,
    SnapshotInstalled {
        vote: VoteRow,
    },
    /// An entry to propose, from a node that does not lead; the leader stamps it. The entry is
    /// the only part.
    Propose {
        patience_ms: u64,
    },
    /// It was committed and applied.
    Proposed {
        log_index: u64,
        revision: Option<u64>,
    },
    /// It certainly was not, and will not be, applied.
    NotProposed {
        reason: String,
    },
    /// The request was understood and could not be done.
    Failed {
        reason: String,
    },
    /// How are you? And what is your digest at this revision?
    Checkup {
        revision: u64,
    },
    CheckedUp(Vitals),
    /// Take the sender in, who is no member yet.
    Join {
        secret: Secret,
        endpoint: Endpoint,
    },
    /// It is a member now. These are all.
    Joined {
        members: Vec<(u64, Endpoint)>,
    },
    /// Another node leads, and decides; where it is, if that is known.
    JoinElsewhere {
        leader: Option<(u64, Endpoint)>,
    },
    JoinRefused {
        refusal: JoinRefusal,
        detail: String,
    },
    /// The message with this number is of a later version and not known to the node that sends this back. Decoding puts it
    /// in the place of such a message.
    Unsupported {
        message: u32,
    },
    /// Shows that the sender is a member, to a node that has not heard of it: see [`vouch`](super::vouch). Not answered.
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
}

impl Message {
    /// Decodes a message. One of a later version comes back as [`Message::Unsupported`].
    pub(crate) fn decode(bytes: &[u8]) -> Result<Self, codec::Error> {
        match codec::variant(Format::Wire, bytes) {
            Some(message) if message >= MESSAGES => Ok(Self::Unsupported { message }),
            Some(_) | None => codec::decode(Format::Wire, bytes),
        }
    }
}

/// What a join token proves its bearer by. Never shown.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Secret(pub Vec<u8>);

impl fmt::Debug for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("(secret)")
    }
}

/// What came of an append.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) enum AppendOutcome {
    /// Durable up to here.
    Upto(Option<LogIdRow>),
    /// The log does not have this entry.
    Conflict(LogIdRow),
    /// A later leader or candidate is known.
    HigherVote(VoteRow),
}

/// What came of a leadership transfer.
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
    /// Its wall clock when it was asked, ms since 1970.
    pub wall_ms: u64,
    /// How long it took to answer, on its own monotonic clock.
    pub held_ms: u64,
    /// Its digest at the revision that was asked about. `None` where it is behind, or that is too long ago.
    pub digest: Option<Hash>,
    /// The last revision that it has applied; 0 while it is being rebuilt, since it has no vote until then.
    pub revision: u64,
    /// The free space on its disk. `None` before it was measured.
    pub free_bytes: Option<u64>,
    /// True if the free space is too low.
    pub short: bool,
    /// The damage that it has found in its own state.
    pub corrupt: Option<String>,
}

/// Why a cluster does not take a node in.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Hash, Serialize, Deserialize)]
pub enum JoinRefusal {
    /// The node was not invited, or its secret is wrong.
    TokenInvalid,
    /// The token's time is over.
    TokenExpired,
    /// A node with other endpoints has used the token.
    TokenUsed,
    /// A member with its id has other endpoints.
    MemberExists,
    /// The node was removed for good.
    NodeRemoved,
    /// The request is malformed.
    Malformed,
}

impl JoinRefusal {
    /// The name by which it is documented.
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
    fn messages_of_later_versions_are_told_from_damaged_ones() {
        let last = Message::CheckupSeeded {
            revision: 1,
            seeded_at: 2,
        };
        let bytes = codec::encode(Format::Wire, &last);
        assert_eq!(codec::variant(Format::Wire, &bytes), Some(MESSAGES - 1));
        assert_eq!(Message::decode(&bytes), Ok(last));
        for message in [MESSAGES, 250, 70_000] {
            let later = codec::encode(Format::Wire, &(message, "fields that nobody knows"));
            assert_eq!(Message::decode(&later), Ok(Message::Unsupported { message }));
        }
        assert!(Message::decode(&bytes[..bytes.len() - 1]).is_err());
        assert!(Message::decode(&[]).is_err());
    }
}
