//! Units: the complete record of one revision, with its request, requester and outcome.

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::{
    ApprovalId, Event, Hash, Origin, Position, Record, Rejection, Revision, Stamp, TimelineId,
    codec::{self, Format},
    record::{Approval, Kind},
};

/// Maximum number of records that one entry may change.
pub const CHANGES_MAX: usize = 1000;
/// Maximum size of one entry's unit, in bytes.
pub const UNIT_BYTES_MAX: usize = 1024 * 1024;

/// The outcome of a command.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Outcome {
    /// It took effect. Both lists are empty if it changed nothing.
    Applied {
        /// Every record that changed. These alone suffice to rebuild the state.
        changes: Vec<Change>,
        /// Events for watchers.
        events: Vec<Event>,
    },
    /// It did not take effect.
    Rejected(Rejection),
    /// It was a retry, and gets the result of the first attempt.
    Replayed {
        /// The revision of the first attempt.
        of: Revision,
    },
    /// It waits for approval and has not taken effect.
    Staged {
        /// The id of the staged request.
        approval: ApprovalId,
        /// The request's record, and any records pruned to make room. Empty if the same request is already pending.
        changes: Vec<Change>,
        /// Events for watchers.
        events: Vec<Event>,
    },
}

/// One record before and after a change.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Change {
    /// `None` if the record was created.
    pub before: Option<Record>,
    /// `None` if the record was deleted.
    pub after: Option<Record>,
}

impl Change {
    /// Returns the kind and id of the record.
    #[must_use]
    pub fn key(&self) -> Option<(Kind, String)> {
        self.after
            .as_ref()
            .or(self.before.as_ref())
            .map(|record| (record.kind(), record.id()))
    }
}

/// The complete record of one revision. Its canonical bytes are stored in the history, hashed into the audit chain, and
/// sent to other clusters.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Unit {
    /// Its position.
    pub position: Position,
    /// The position of the previous unit, or the default position for the first unit.
    pub parent: Position,
    /// The leader's clocks. Apply has adjusted the mesh time so that it never decreases.
    pub stamp: Stamp,
    /// The requester and the reason.
    pub origin: Origin,
    /// `peers.drain`
    pub action: String,
    /// `peer/p1`
    pub target: String,
    /// The outcome.
    pub outcome: Outcome,
}

impl Unit {
    /// Returns the canonical bytes, in the version that every feature level can read.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        self.encode_at(1)
    }

    /// Returns the canonical bytes at a feature level.
    #[must_use]
    pub(crate) fn encode_at(&self, level: u32) -> Vec<u8> {
        codec::encode_at(level, Format::Unit, self)
    }

    /// Decodes canonical bytes.
    ///
    /// # Errors
    /// The bytes are not a unit in a version that this build can read.
    pub fn decode(bytes: &[u8]) -> Result<Self, codec::Error> {
        codec::decode(Format::Unit, bytes)
    }

    /// Returns the changes. They are empty for a rejection or a replay.
    #[must_use]
    pub fn changes(&self) -> &[Change] {
        match &self.outcome {
            Outcome::Applied { changes, .. } | Outcome::Staged { changes, .. } => changes,
            Outcome::Rejected(_) | Outcome::Replayed { .. } => &[],
        }
    }

    /// Returns the staged request that this unit created, decided or executed.
    #[must_use]
    pub fn approval(&self) -> Option<&Approval> {
        self.changes().iter().find_map(|change| match &change.after {
            Some(Record::Approval(approval)) => Some(&**approval),
            _ => None,
        })
    }
}

/// A unit as stored in the history: with its bytes, and the chain and digest after it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RecordedUnit {
    /// The unit.
    pub unit: Unit,
    /// Its canonical bytes.
    pub bytes: Arc<[u8]>,
    /// The audit chain's hash after it.
    pub chain: Hash,
    /// The state's digest after it.
    pub digest: Hash,
}

impl RecordedUnit {
    /// Encodes the history row: chain, digest, unit.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        // The store appends a checksum of four bytes.
        let mut row = Vec::with_capacity(64 + self.bytes.len() + 4);
        row.extend_from_slice(&self.chain.0);
        row.extend_from_slice(&self.digest.0);
        row.extend_from_slice(&self.bytes);
        row
    }

    /// Decodes a history row.
    ///
    /// # Errors
    /// The row is too short or its unit does not decode.
    pub fn decode(row: &[u8]) -> Result<Self, codec::Error> {
        let (Some((chain, rest)), true) = (row.split_first_chunk::<32>(), row.len() >= 64) else {
            return Err(codec::Error::Short(row.len()));
        };
        let Some((digest, bytes)) = rest.split_first_chunk::<32>() else {
            return Err(codec::Error::Short(row.len()));
        };
        Ok(Self {
            unit: Unit::decode(bytes)?,
            bytes: bytes.into(),
            chain: Hash(*chain),
            digest: Hash(*digest),
        })
    }

    /// Returns the unit's timeline.
    #[must_use]
    pub fn timeline(&self) -> TimelineId {
        self.unit.position.timeline
    }
}
