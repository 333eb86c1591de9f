//! The arguments of [`start`](crate::start).

use std::sync::Arc;

use statemachine::NodeId;
use statemachine::cluster::Incarnation;

use crate::consensus::config::Config;
use crate::engine::Engine;
use crate::env::{Clock, Dial, Listen};
use crate::net::Identity;

/// Identity, settings and environment of a node.
pub struct Boot {
    /// The node's identity.
    pub identity: Identity,
    /// Settings.
    pub config: Config,
    /// The engine of the log store.
    pub log: Arc<dyn Engine>,
    /// The engine of the state store.
    pub state: Arc<dyn Engine>,
    /// Its clock.
    pub clock: Arc<dyn Clock>,
    /// Opens connections to other nodes.
    pub dial: Arc<dyn Dial>,
    /// The endpoint that other nodes connect to.
    pub listen: Box<dyn Listen>,
    /// Seeds all randomness of consensus. Random in production.
    pub seed: u64,
    /// The incarnation of its data directory.
    pub incarnation: Incarnation,
    /// The only nodes that it accepts until it has a membership. `None` accepts every node of its cluster.
    pub pinned: Option<Vec<NodeId>>,
}
