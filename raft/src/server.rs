//! The accepting side of the node-to-node protocol.
//!
//! A connection passes [`accept`], [`handshake`] and [`connection`]. Each request then goes to [`append`], [`snapshot`] or [`control`].

mod accept;
mod append;
mod connection;
mod control;
mod handshake;
pub(crate) mod join;
mod snapshot;
mod vote;
mod vouch;

use std::sync::Arc;
use std::time::Duration;

use openraft::async_runtime::watch::WatchReceiver;
use statemachine::NodeId;

use crate::consensus::campaign::LeaderContact;
use crate::consensus::checkup::HealthProber;
use crate::consensus::propose::Proposer;
use crate::consensus::raft::Raft;
use crate::consensus::reads::Reads;
use crate::consensus::recovery::Recovery;
use crate::consensus::timing::Timing;
use crate::env::{Clock, ConnInfo};
use crate::net::Limits;
use crate::net::identity::{Identity, Refusal, RefusalCode, RefusalCounters, check_not_expired};
use crate::net::incarnation::NodeVerifier;
use crate::net::pins::PinnedNodes;
use crate::state::health::Integrity;
use crate::state::publish::Publisher;
use crate::state::shared::StateStore;

/// The log filter `raft::net` covers both sides of the protocol, so the server logs under it.
const LOG_TARGET: &str = "meshkit_raft::net::server";

/// Waits this long before accepting again after an error.
const ACCEPT_PAUSE: Duration = Duration::from_millis(50);

/// Serves the requests of other nodes.
pub(crate) struct Server {
    pub own: Identity,
    pub clock: Arc<dyn Clock>,
    pub raft: Raft,
    pub shared: Arc<StateStore>,
    pub publisher: Publisher,
    pub reads: Reads,
    pub proposer: Arc<Proposer>,
    pub recovery: Arc<Recovery>,
    pub integrity: Integrity,
    pub prober: Arc<HealthProber>,
    pub leader_contact: Arc<LeaderContact>,
    pub timing: Arc<Timing>,
    pub limits: Limits,
    pub refusals: Arc<RefusalCounters>,
    pub verifier: NodeVerifier,
    pub pins: PinnedNodes,
}

impl Server {
    fn record_refusal(&self, info: &ConnInfo, (code, detail): &Refusal) {
        self.refusals.increment(*code);
        tracing::warn!(target: LOG_TARGET, peer = %info.peer, %code, detail, "a node connection is refused");
    }

    fn is_member(&self, node: NodeId) -> bool {
        let metrics = self.raft.metrics();
        metrics.borrow_watched().membership_config.get_node(&node.0).is_some()
    }

    /// Returns true if this node knows a membership.
    fn is_initialized(&self) -> bool {
        let metrics = self.raft.metrics();
        metrics.borrow_watched().membership_config.nodes().next().is_some()
    }

    fn check_not_expired(&self, info: &ConnInfo) -> Result<(), Refusal> {
        check_not_expired(info.identity.as_ref(), self.clock.wall_ms() / 1000)
    }

    fn check_not_removed(&self, node: NodeId) -> Result<(), Refusal> {
        if self.publisher.view().state().cluster.is_removed(node) {
            return Err((
                RefusalCode::Removed,
                format!("node {node} was removed from the cluster"),
            ));
        }
        Ok(())
    }
}
