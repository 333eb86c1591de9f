//! The lease of each service, as a leader knows it.
//!
//! A peer has one lease for all its shards, and holds only the shards of its service's namespaces. So leases, and all
//! waits for them, belong to services. The caller derives them from the state and its history (ADR 0044).

use std::collections::BTreeMap;

use super::Terms;
use crate::ServiceId;

/// The wait for the leases of a lost history.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
pub enum Pause {
    /// No history was lost, or too long ago to matter.
    #[default]
    None,
    /// A lease of the lost history may still be valid.
    Running,
    /// All leases of the lost history have expired.
    Ended {
        /// The mesh time at which history was cut.
        began_ms: u64,
        /// The mesh time at which the pause ended.
        ended_ms: u64,
    },
}

/// The lease of a service's peers. A single process may have asked for less.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Lease {
    /// The lease that a heartbeat gets, in ms.
    pub granted_ms: u64,
    /// The longest lease that may still be valid, in ms. Lowering a lease does not shorten those that were granted.
    pub longest_ms: u64,
    /// The service's pause of leases.
    pub pause: Pause,
}

impl Lease {
    /// Returns a lease that has never had another length.
    #[must_use]
    pub fn new(lease_ms: u64) -> Self {
        Self {
            granted_ms: lease_ms,
            longest_ms: lease_ms,
            pause: Pause::None,
        }
    }

    /// Returns true while the service gets only keeping leases.
    #[must_use]
    pub fn is_paused(&self) -> bool {
        self.pause == Pause::Running
    }
}

/// The leases of all services.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Leases {
    /// The lease that follows `presence.lease`. Registered peers have it, and all services that are not listed.
    pub usual: Lease,
    /// The services of which a namespace declares a lease, or has done so before.
    pub declared: BTreeMap<ServiceId, Lease>,
}

impl Leases {
    /// Returns the leases of a mesh in which no namespace declares one.
    #[must_use]
    pub fn uniform(usual: Lease) -> Self {
        Self {
            usual,
            declared: BTreeMap::new(),
        }
    }

    /// Returns the lease of a service, or of the registered peers.
    #[must_use]
    pub fn of(&self, service: Option<&ServiceId>) -> Lease {
        service.map_or(self.usual, |service| self.of_name(service.as_str()))
    }

    /// Returns the lease of the service with this name.
    #[must_use]
    pub fn of_name(&self, service: &str) -> Lease {
        self.declared.get(service).copied().unwrap_or(self.usual)
    }

    /// Returns true while the pause of any service runs.
    #[must_use]
    pub fn is_any_paused(&self) -> bool {
        self.all().any(Lease::is_paused)
    }

    /// Returns the longest lease of any service that may still be valid, in ms.
    #[must_use]
    pub fn longest_ms(&self) -> u64 {
        self.all().map(|lease| lease.longest_ms).max().unwrap_or_default()
    }

    fn all(&self) -> impl Iterator<Item = &Lease> {
        self.declared.values().chain([&self.usual])
    }

    /// Makes these leases grant nothing to the services that are paused in `current`.
    pub(super) fn withdraw_paused(&mut self, current: &Self) {
        for (service, lease) in &current.declared {
            let own = self.declared.entry(service.clone()).or_insert(self.usual);
            if lease.is_paused() {
                own.granted_ms = 0;
            }
        }
        if current.usual.is_paused() {
            self.usual.granted_ms = 0;
        }
    }
}

impl Default for Leases {
    fn default() -> Self {
        Self::uniform(Lease::new(Terms::default().lease_ms))
    }
}
