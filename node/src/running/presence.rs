//! Passes heartbeats from the API to the leader's presence loop.

use std::sync::Arc;

use api_server::ports::{self, HeartbeatLease};
use controllers::HeartbeatTracker;
use statemachine::presence::{HeartbeatState, MassSilence, PeerAhead, PeersAhead, ReplicatedHealth, Report};
use statemachine::{MeshState, PeerId, load::Loads, plan::shard_troubles::Trouble, serving::Live};

/// The API's port to this node's view of peer heartbeats.
pub struct Presence(pub HeartbeatTracker);

impl ports::Presence for Presence {
    fn beat(&self, peer: &PeerId, known: ReplicatedHealth, received_ms: u64, report: Report) -> Option<HeartbeatLease> {
        let lease = self.0.record_heartbeat(peer, known, received_ms, report)?;
        Some(HeartbeatLease {
            lease_ms: lease.lease_ms,
            keeping_ms: lease.keeping_ms,
            next_ms: lease.next_ms,
            longest_expiry_ms: lease.longest_expiry_ms,
        })
    }

    fn record_ahead(&self, peer: PeerAhead, now_ms: u64) -> bool {
        self.0.record_ahead(peer, now_ms)
    }

    fn peers_ahead(&self) -> PeersAhead {
        self.0.peers_ahead()
    }

    fn lease_expired(&self, peer: &PeerId, known: ReplicatedHealth, now_ms: u64) -> bool {
        self.0.lease_expired(peer, known, now_ms)
    }

    fn are_leases_paused(&self) -> bool {
        self.0.are_leases_paused() == Some(true)
    }

    fn heard(&self, peers: &[PeerId]) -> Vec<Option<HeartbeatState>> {
        self.0.states_of(peers)
    }

    fn hand_over_is_stuck(&self, mesh: &MeshState, loads: &Loads, peer: &PeerId) -> bool {
        self.0.hand_over_is_stuck(mesh, loads, peer)
    }

    fn mass_silence(&self) -> Option<MassSilence> {
        self.0.mass_silence()
    }

    fn live(&self) -> Option<Arc<Live>> {
        self.0.live()
    }

    fn troubles(&self) -> Vec<Trouble> {
        self.0.troubles()
    }
}
