//! Provides fencing and failover with this node's state size, keys, credentials and peer heartbeats.

use std::sync::{Arc, Weak};

use api_server::Authenticator;
use controllers::HeartbeatTracker;
use futures::FutureExt;
use futures::future::BoxFuture;
use raft::engine::{Engine, KeyRange, Store};
use raft::env::Clock;
use replication::fencing::{self, PeerReach, Signature, Validity};
use statemachine::ClusterId;

use crate::running::tls::Keys;

/// This node's implementation of [`fencing::Host`].
pub struct Host {
    pub raft: raft::Handle,
    /// Weak, so that the store closes when consensus stops.
    pub state: Weak<dyn Engine>,
    pub keys: Arc<dyn Keys>,
    pub auth: Arc<Authenticator>,
    pub clock: Arc<dyn Clock>,
    pub heartbeats: HeartbeatTracker,
}

impl fencing::Host for Host {
    fn state_bytes(&self) -> Option<u64> {
        let engine = self.state.upgrade()?;
        // Keys begin with a generation, which never reaches this bound.
        let whole = |&table| KeyRange {
            table,
            from: Vec::new(),
            to: vec![u8::MAX; 8],
        };
        Some(
            Store::State
                .tables()
                .iter()
                .map(|table| engine.size(&whole(table)))
                .sum(),
        )
    }

    fn certificate(&self) -> Option<Validity> {
        self.keys.validity()
    }

    fn check_credential(&self, credential: Vec<u8>) -> BoxFuture<'_, Result<(), String>> {
        async move { self.auth.check_admin(&credential, self.clock.wall_ms() / 1000).await }.boxed()
    }

    fn peer_reach(&self, cluster: &ClusterId) -> PeerReach {
        let (reachable, unreachable, unknown) = self
            .heartbeats
            .count_reachability(&self.raft.view().state().mesh, cluster);
        PeerReach {
            reachable,
            unreachable,
            unknown,
        }
    }

    fn sign(&self, message: &[u8]) -> Result<Signature, String> {
        self.keys.sign(message)
    }

    fn verify(&self, message: &[u8], signature: &Signature) -> Result<ClusterId, String> {
        self.keys.verify(message, signature)
    }
}
