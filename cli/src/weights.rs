//! Peer weights: each peer's relative share of work.

use std::collections::BTreeMap;

use proto::v1::{Peer, simulate_shards_request::Node};

/// The default weight of a peer.
const DEFAULT_WEIGHT: u32 = 100;

/// Weights by peer.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Weights(BTreeMap<String, u32>);

impl Weights {
    /// Records a peer's weight.
    pub fn add(&mut self, peer: Peer) {
        self.0.insert(peer.id, peer.weight);
    }

    /// Overrides the weights with those of simulated peers.
    #[must_use]
    pub fn with_overrides(mut self, nodes: &[Node]) -> Self {
        for node in nodes {
            if let Some(weight) = node.weight {
                self.0.insert(node.id.clone(), weight);
            }
        }
        self
    }

    /// Returns a peer's weight, which is above 0.
    pub fn get(&self, peer: &str) -> u64 {
        let weight = self.0.get(peer).copied().filter(|weight| *weight > 0);
        weight.unwrap_or(DEFAULT_WEIGHT).into()
    }
}
