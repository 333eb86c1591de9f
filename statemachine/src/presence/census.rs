//! Peer health according to the replicated state, which every node can compute.

use std::collections::BTreeMap;

use super::replaced::replaced_peers;
use crate::{
    MeshState, PeerId, Revision, ServiceId,
    record::{Health, Peer, PeerStatus},
};

/// A peer's health in the replicated state.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ReplicatedHealth {
    /// Its health.
    pub health: Health,
    /// Mesh time of its last health transition.
    pub since_ms: u64,
    /// True if the peer is draining or drained. An operator may switch such a peer off, so its silence does not
    /// indicate a network failure. Its shards must move anyway.
    pub departing: bool,
    /// The revision at which the current process joined; none for a registered peer.
    pub joined: Option<Revision>,
    /// False if heartbeats must not make the peer alive: see [`crate::record::JoinedProcess::may_serve`].
    pub may_serve: bool,
    /// The lease that its process asked for, in ms.
    pub lease_ms: Option<u64>,
}

impl ReplicatedHealth {
    /// Reads the state from the peer's record.
    #[must_use]
    pub fn of(peer: &Peer) -> Self {
        Self {
            health: peer.health,
            since_ms: peer.health_since_ms,
            departing: match peer.status {
                PeerStatus::Draining | PeerStatus::Drained => true,
                PeerStatus::Active | PeerStatus::Cordoned => false,
            },
            joined: peer.joined.as_ref().map(|joined| joined.revision),
            may_serve: peer.joined.as_ref().is_none_or(|joined| joined.may_serve()),
            lease_ms: peer.recovery().lease_ms,
        }
    }

    /// Returns all peers with their services. A suspect peer that a later joiner has replaced counts as departing.
    pub fn all(mesh: &MeshState) -> impl Iterator<Item = (&PeerId, Option<&ServiceId>, Self)> {
        let replaced = replaced_peers(mesh);
        mesh.peers_after(None).map(move |peer| {
            let mut stored = Self::of(peer);
            stored.departing |= replaced.contains(&peer.id);
            (&peer.id, peer.service(), stored)
        })
    }
}

/// The name of the alarm for [`MassSilence`]. It belongs to no node and is not stored: it is active while the condition
/// holds.
pub const MASS_SILENCE: &str = "MASS_SILENCE";

/// Too many peers of a service are silent at once. The network or this leader is the likelier cause.
///
/// Registered peers count as one service. The numbers are sums over all such services.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct MassSilence {
    /// Number of silent peers. It includes peers that have just returned, if others would otherwise be declared dead.
    pub silent: u64,
    /// Number of alive and suspect peers. Neither number includes draining or leaving peers.
    pub total: u64,
}

impl MassSilence {
    /// Detects mass silence from the counts. A single silent peer is never mass silence.
    pub(super) fn detect(silent: u64, total: u64, percent_max: u64) -> Option<Self> {
        let too_many = silent > 1 && silent.saturating_mul(100) > total.saturating_mul(percent_max);
        too_many.then_some(Self { silent, total })
    }

    /// Returns each service that is in mass silence according to the replicated health.
    pub fn by_service(mesh: &MeshState) -> impl Iterator<Item = (Option<&ServiceId>, Self)> {
        let mut services = BTreeMap::<_, (u64, u64)>::new();
        for (_, service, stored) in ReplicatedHealth::all(mesh).filter(|(.., stored)| !stored.departing) {
            let (silent, total) = services.entry(service).or_default();
            *silent += u64::from(stored.health == Health::Suspect);
            *total += u64::from(matches!(stored.health, Health::Alive | Health::Suspect));
        }
        let percent_max = mesh.settings().presence_silent_percent_max;
        services
            .into_iter()
            .filter_map(move |(service, (silent, total))| Some((service, Self::detect(silent, total, percent_max)?)))
    }

    pub(super) fn sum(all: impl Iterator<Item = Self>) -> Option<Self> {
        all.reduce(|sum, one| Self {
            silent: sum.silent + one.silent,
            total: sum.total + one.total,
        })
    }
}

/// Peer counts by replicated health. They are equal on every node, and lag slightly behind the leader's heartbeats.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
pub struct Census {
    /// Peers that have never sent a heartbeat.
    pub unknown: u64,
    /// Peers with timely heartbeats.
    pub alive: u64,
    /// Peers whose heartbeats are overdue.
    pub suspect: u64,
    /// Peers that were declared dead.
    pub dead: u64,
    /// Shards that may be unserved. Their owner is suspect or dead, or has never sent a heartbeat although other peers
    /// have.
    pub shards_of_silent: u64,
    /// Mass silence according to these counts; see [`Census::with_leader_view`].
    pub mass_silence: Option<MassSilence>,
}

impl Census {
    /// Computes the counts. It iterates over all peers, and counts the shards of silent ones.
    #[must_use]
    pub fn of(mesh: &MeshState) -> Self {
        let mut census = Self::default();
        for peer in mesh.peers_after(None) {
            match peer.health {
                Health::Unknown => census.unknown += 1,
                Health::Alive => census.alive += 1,
                Health::Suspect => census.suspect += 1,
                Health::Dead => census.dead += 1,
            }
        }
        if census.suspect > 0 {
            census.mass_silence = MassSilence::sum(MassSilence::by_service(mesh).map(|(_, silence)| silence));
        }
        // If no peer sends heartbeats, the data plane does not use them, and silence means nothing.
        let uses_heartbeats = census.alive + census.suspect + census.dead > 0;
        let is_silent = |health| match health {
            Health::Alive => false,
            Health::Unknown => uses_heartbeats,
            Health::Suspect | Health::Dead => true,
        };
        let owners = mesh.peers_after(None).filter(|peer| is_silent(peer.health));
        census.shards_of_silent = owners.map(|peer| mesh.owned_count(&peer.id)).sum();
        census
    }

    /// Returns the census that this node reports. The leader uses its own mass-silence finding, because only it knows
    /// which peers reported that they are leaving. Except for those peers, followers reach the same result a moment
    /// later.
    #[must_use]
    pub fn with_leader_view(self, is_leader: bool, mass_silence: Option<MassSilence>) -> Self {
        match is_leader {
            true => Self { mass_silence, ..self },
            false => self,
        }
    }
}
