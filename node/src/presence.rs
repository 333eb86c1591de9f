//! Passes heartbeats from the API to the leader's presence loop.

use api_server::ports::{self, Beat};
use controllers::Hearing;
use statemachine::presence::{Heard, Known, MassSilence, Report};
use statemachine::{MeshState, PeerId, load::Loads};

/// The API's port to this node's view of peer heartbeats.
pub struct Presence(pub Hearing);

impl ports::Presence for Presence {
    fn beat(&self, peer: &PeerId, known: Known, received_ms: u64, report: Report) -> Option<Beat> {
        let answer = self.0.beat(peer, known, received_ms, report)?;
        Some(Beat {
            lease_ms: answer.lease_ms,
            next_ms: answer.next_ms,
        })
    }

    fn lease_expired(&self, peer: &PeerId, known: Known, now_ms: u64) -> bool {
        self.0.lease_expired(peer, known, now_ms)
    }

    fn heard(&self, peers: &[PeerId]) -> Vec<Option<Heard>> {
        self.0.of(peers)
    }

    fn hand_over_is_stuck(&self, mesh: &MeshState, loads: &Loads, peer: &PeerId) -> bool {
        self.0.hand_over_is_stuck(mesh, loads, peer)
    }

    fn mass_silence(&self) -> Option<MassSilence> {
        self.0.mass_silence()
    }
}
