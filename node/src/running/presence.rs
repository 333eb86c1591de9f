//! Passes heartbeats from the API to the leader's presence loop.

use std::sync::Arc;

use api_server::ports::{self, HeartbeatLease};
use controllers::HeartbeatTracker;
use serving::Live;
use statemachine::presence::{
    HeartbeatState, MassSilence, PeerAhead, PeersAhead, ReplicatedHealth, Report, Reports, RequestCounts,
};
use statemachine::{MeshState, PeerId, load::Loads, plan::shard_troubles::Trouble};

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

    fn are_leases_paused(&self, service: &str) -> bool {
        self.0
            .leases()
            .is_some_and(|leases| leases.of_name(service).is_paused())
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

    fn record_proxy_requests(&self, service: &str, counts: RequestCounts, keys: Vec<String>, wall_ms: u64) {
        self.0.record_proxy_requests(service, counts, keys, wall_ms);
    }

    fn live(&self) -> Option<Arc<Live>> {
        self.0.live()
    }

    fn reports(&self) -> Reports {
        self.0.reports().unwrap_or_default()
    }

    fn troubles(&self) -> Vec<Trouble> {
        self.0.troubles()
    }
}
