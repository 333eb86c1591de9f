//! The context of a command: its requester, its preconditions and the leader's clocks.

use serde::{Deserialize, Serialize};

use crate::{Hash, NodeId, Revision};

/// The leader's clocks when it proposed.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Stamp {
    /// Mesh time, in ms. It never decreases: apply uses the larger of this value and the state's.
    pub mesh_time_ms: u64,
    /// Wall clock, in ms since 1970. For display.
    pub wall_ms: u64,
}

impl Stamp {
    /// Estimates the mesh time at a later reading of the wall clock. No deadline may rely on this alone.
    #[must_use]
    pub const fn mesh_time_at(self, wall_ms: u64) -> u64 {
        self.mesh_time_ms.saturating_add(wall_ms.saturating_sub(self.wall_ms))
    }
}

/// The requester of a command, and the request's context.
#[derive(Debug, Default, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Origin {
    /// Subject after binding: `alice`, `system:drain`.
    pub actor: String,
    /// The reason that the actor gave.
    pub reason: String,
    /// The change ticket.
    pub ticket: String,
    /// The id of the request, as in logs and traces.
    pub request_id: String,
    /// `h3`, `h2`, `h1` or `internal`.
    pub transport: String,
    /// The node that received the request.
    pub node: NodeId,
    /// The receiving node's wall clock, ms since 1970.
    pub received_wall_ms: u64,
    /// Makes a retry safe.
    pub idempotency: Option<Idempotency>,
}

impl Origin {
    /// Maximum length of a reason, in bytes.
    pub const REASON_BYTES_MAX: usize = 1024;
    /// Maximum length of a ticket, in bytes.
    pub const TICKET_BYTES_MAX: usize = 128;

    /// Creates the origin of a command that a node's background task proposes.
    #[must_use]
    pub fn system(name: &str, node: NodeId, received_wall_ms: u64) -> Self {
        Self {
            actor: format!("system:{name}"),
            transport: "internal".to_owned(),
            node,
            received_wall_ms,
            ..Self::default()
        }
    }

    /// Returns true if a node's background task is the requester.
    #[must_use]
    pub fn is_internal(&self) -> bool {
        self.transport == "internal"
    }
}

/// An idempotency key with the hash of its request.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Idempotency {
    /// Opaque, at most [`Idempotency::KEY_BYTES_MAX`] bytes.
    pub key: String,
    /// Hash over method, target, body and conditions.
    pub request: Hash,
}

impl Idempotency {
    /// Maximum length of a key, in bytes.
    pub const KEY_BYTES_MAX: usize = 64;
}

/// Preconditions of a command.
#[derive(Debug, Default, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Conditions {
    /// The target must have this ETag. `*` requires only that the target exists.
    pub if_match: Option<String>,
    /// The target must not exist (`If-None-Match: *`).
    pub if_absent: bool,
    /// The mesh must be at this revision, as returned by a dry run.
    pub if_revision: Option<Revision>,
}
