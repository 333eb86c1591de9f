//! The journal of each operator's requests and responses, and digests of records.

use std::{
    hash::{DefaultHasher, Hash as _, Hasher as _},
    sync::Arc,
};

use api_client::{Answer, Error};
use prost::Message;
use proto::v1;

/// The outcome of a call, as the operator saw it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum CallOutcome {
    /// It took effect.
    Done {
        /// The revision of the change.
        revision: u64,
        /// True if the response was replayed from an earlier attempt.
        replayed: bool,
        /// Number of requests sent.
        attempts: u32,
        /// The record in the response: its kind, id and digest.
        record: (&'static str, String, u64),
    },
    /// It waits for approval.
    Staged {
        /// The id of the approval request.
        approval: String,
        /// True if the response was replayed from an earlier attempt.
        replayed: bool,
    },
    /// It became a command, and was rejected.
    Rejected {
        /// The rejection code.
        code: String,
        /// True if the response was replayed from an earlier attempt.
        replayed: bool,
    },
    /// It was refused for a missing scope, before it became a command.
    Refused,
    /// It did not become a command, for a transient reason such as no leader or overload.
    Failed {
        /// The error code.
        code: String,
    },
    /// It may or may not have become a command.
    Unknown {
        /// The error code.
        code: String,
    },
}

/// One call of one operator.
#[derive(Debug, Clone)]
pub struct Entry {
    /// Identifies the logical request: retries under one idempotency key share it. The trail has it as the ticket.
    pub number: u64,
    /// The principal.
    pub actor: Arc<str>,
    /// `peers.patch`
    pub action: &'static str,
    /// `peer/p1`
    pub target: String,
    /// The unique mark that the change leaves in a record.
    pub mark: Option<String>,
    /// The outcome.
    pub outcome: CallOutcome,
}

/// Returns the ticket for a request number.
pub fn ticket(number: u64) -> String {
    format!("W-{number}")
}

/// Returns the request number of a ticket, or `None` if this workload did not issue it.
pub fn parse_ticket(ticket: &str) -> Option<u64> {
    ticket.strip_prefix("W-")?.parse().ok()
}

/// Hashes a message. Maps are sorted, so equal messages have equal bytes.
pub fn digest(message: &impl Message) -> u64 {
    digest_bytes(&message.encode_to_vec())
}

/// Hashes bytes.
pub fn digest_bytes(bytes: &[u8]) -> u64 {
    let mut hasher = DefaultHasher::new();
    bytes.hash(&mut hasher);
    hasher.finish()
}

/// A record that a mutation returns.
pub trait Record: Message {
    /// Its kind in the trail.
    const KIND: &'static str;
    /// Its id.
    fn name(&self) -> &str;
}

macro_rules! records {
    ($($kind:literal $message:ident $name:expr;)*) => {
        $(impl Record for v1::$message {
            const KIND: &'static str = $kind;
            fn name(&self) -> &str {
                let name: fn(&Self) -> &str = $name;
                name(self)
            }
        })*
    };
}

records! {
    "peer" Peer |peer| &peer.id;
    "operation" Operation |operation| &operation.id;
    "cluster" Cluster |cluster| &cluster.id;
    "config" Config |_| CONFIG;
    "approval" Approval |approval| &approval.id;
}

/// The id of the one record of settings.
pub const CONFIG: &str = "mesh";

impl CallOutcome {
    /// Classifies a response. `decides` is true for a decision on an approval request, whose scope the command itself
    /// checks.
    pub fn of<R: Record>(response: &Result<Answer<R>, Error>, decides: bool) -> Self {
        let error = match response {
            Ok(response) => {
                return Self::Done {
                    revision: response.meta.revision.unwrap_or(0),
                    replayed: response.meta.replayed,
                    attempts: response.meta.attempts,
                    record: (R::KIND, response.message.name().to_owned(), digest(&response.message)),
                };
            }
            Err(error) => error,
        };
        if let Some(approval) = error.approval() {
            return Self::Staged {
                approval: approval.id.clone(),
                replayed: error.replayed(),
            };
        }
        let code = error.code().to_owned();
        if error.outcome_unknown() {
            return Self::Unknown { code };
        }
        match code.as_str() {
            "scope_missing" if !decides => Self::Refused,
            "unavailable" | "not_leader" | "deadline_exceeded" | "rate_limited" | "resource_exhausted" | "no_space" => {
                Self::Failed { code }
            }
            _ => Self::Rejected {
                code,
                replayed: error.replayed(),
            },
        }
    }

    /// Returns true if this is the first acknowledgement of a change.
    pub fn is_first_ack(&self) -> bool {
        matches!(
            self,
            Self::Done { replayed: false, .. } | Self::Staged { replayed: false, .. }
        )
    }
}
