//! A data-plane member of the mesh.

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::{Attributes, JoinedProcess, Meta, PeerRules, Recovery};
use crate::{ClusterId, OperationId, PeerId, ServiceId};

/// Maximum number of labels, and of metadata entries, per record.
pub const ATTRIBUTES_MAX: usize = 64;
/// The default weight.
pub const WEIGHT_DEFAULT: u32 = 100;
/// The largest weight.
pub const WEIGHT_MAX: u32 = 10_000;

/// A peer's administrative status, which operators set.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum PeerStatus {
    /// Accepts new work.
    Active,
    /// Keeps its work, but accepts no new work.
    Cordoned,
    /// Work is being moved away from it.
    Draining,
    /// Has been drained.
    Drained,
}

impl PeerStatus {
    /// Returns the lowercase name.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Active => "active",
            Self::Cordoned => "cordoned",
            Self::Draining => "draining",
            Self::Drained => "drained",
        }
    }
}

/// A peer's health, which the leader derives from heartbeats.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum Health {
    /// No heartbeat has arrived since it was registered.
    Unknown,
    /// Its heartbeats arrive in time.
    Alive,
    /// Its heartbeats are overdue.
    Suspect,
    /// It was declared dead.
    Dead,
}

impl Health {
    /// Returns the lowercase name.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Unknown => "unknown",
            Self::Alive => "alive",
            Self::Suspect => "suspect",
            Self::Dead => "dead",
        }
    }
}

/// The fields that an operator gives when registering a peer.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PeerSpec {
    /// The cluster that the peer belongs to.
    pub cluster: ClusterId,
    /// The peer's role, as free text; may be empty.
    pub role: String,
    /// The peer's region; may be empty.
    pub region: String,
    /// The peer's zone; may be empty.
    pub zone: String,
    /// `host:port`, in order of preference.
    pub endpoints: Vec<String>,
    /// Attributes that selectors match.
    pub labels: Attributes,
    /// Free-form attributes, which selectors ignore.
    pub metadata: Attributes,
    /// Share of work relative to others, 1 to [`WEIGHT_MAX`].
    pub weight: u32,
}

/// A peer of the registry.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Peer {
    /// Unique in the mesh.
    pub id: PeerId,
    /// Its registered fields.
    pub spec: PeerSpec,
    /// Its administrative status.
    pub status: PeerStatus,
    /// The status to return to when a drain is undone. Present while draining or drained.
    pub status_before_drain: Option<PeerStatus>,
    /// Its health.
    pub health: Health,
    /// Mesh time of its last health transition, in ms; 0 for a registered peer that has never sent a heartbeat. Encoded
    /// separately unless it is 0: see [`crate::record::Record`].
    #[serde(skip)]
    pub health_since_ms: u64,
    /// The operation that drains or has drained it. Present while draining or drained.
    pub operation: Option<OperationId>,
    /// The operator's reason why it is not active. Empty if it is active, if no reason was given, or below feature
    /// level 2. Encoded separately unless it is empty: see [`crate::record::Record`].
    #[serde(skip)]
    pub status_reason: String,
    /// The record's version and timestamps.
    pub meta: Meta,
    /// None if an operator registered the peer. Since feature level 3.
    #[serde(skip)]
    pub joined: Option<Arc<JoinedProcess>>,
}

impl Peer {
    /// Returns an active, registered peer that has sent no heartbeat yet.
    #[must_use]
    pub fn new(id: PeerId, spec: PeerSpec) -> Self {
        Self {
            id,
            spec,
            status: PeerStatus::Active,
            status_before_drain: None,
            health: Health::Unknown,
            health_since_ms: 0,
            operation: None,
            status_reason: String::new(),
            meta: Meta::default(),
            joined: None,
        }
    }

    /// Returns the service that the peer joined; none if an operator registered it.
    #[must_use]
    pub fn service(&self) -> Option<&ServiceId> {
        self.joined.as_ref().map(|joined| &joined.service)
    }

    /// Returns true if its process can serve the shards of elastic namespaces.
    #[must_use]
    pub fn accepts_ranges(&self) -> bool {
        self.joined.as_ref().is_some_and(|joined| joined.accepts_ranges)
    }

    /// Returns the request rules that its process has reported.
    #[must_use]
    pub fn requests(&self) -> Option<&PeerRules> {
        self.joined.as_ref()?.requests.as_deref()
    }

    /// Returns the recovery facts of its process; the defaults if an operator registered it.
    #[must_use]
    pub fn recovery(&self) -> Recovery {
        self.joined.as_ref().map(|joined| joined.recovery).unwrap_or_default()
    }

    /// Returns true if its shards must move elsewhere: it is draining, drained, or dead with no wait for a successor.
    #[must_use]
    pub fn must_evacuate(&self) -> bool {
        match self.status {
            PeerStatus::Draining | PeerStatus::Drained => true,
            PeerStatus::Active | PeerStatus::Cordoned => {
                self.health == Health::Dead && self.recovery().keep_until_ms.is_none()
            }
        }
    }

    /// Returns true if its process has left cleanly.
    #[must_use]
    pub fn is_stopped(&self) -> bool {
        self.joined
            .as_ref()
            .is_some_and(|joined| joined.has_left() && !joined.recovery.has_crashed)
    }

    /// Returns true if the peer has joined and is not alive yet. It has never held a lease.
    #[must_use]
    pub fn is_starting(&self) -> bool {
        self.joined.is_some() && self.health == Health::Unknown
    }
}
