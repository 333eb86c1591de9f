//! Finds silent peers, which may be down.

use std::collections::BTreeSet;

use proto::v1::{Peer, peer::Health};

/// Peers grouped by their heartbeat health.
#[derive(Debug, Default)]
pub struct SilentPeers {
    silent: BTreeSet<String>,
    never_heard: BTreeSet<String>,
    /// True if any peer has ever sent a heartbeat.
    uses_heartbeats: bool,
}

impl SilentPeers {
    /// Records one peer.
    pub fn add(&mut self, peer: &Peer) {
        match peer.health() {
            Health::Alive => self.uses_heartbeats = true,
            Health::Dead if peer.stopped => self.uses_heartbeats = true,
            Health::Suspect | Health::Dead => {
                self.uses_heartbeats = true;
                self.silent.insert(peer.id.clone());
            }
            Health::Unknown => {
                self.never_heard.insert(peer.id.clone());
            }
            Health::Unspecified => {}
        }
    }

    /// Returns the peers that are suspect or dead, or that never sent a heartbeat while others did.
    pub fn into_ids(mut self) -> BTreeSet<String> {
        // If no peer sends heartbeats, the mesh does not use them and silence is normal.
        if self.uses_heartbeats {
            self.silent.append(&mut self.never_heard);
        }
        self.silent
    }
}
