//! Reports each node's current key to the cluster, so that its earlier keys are rejected.

use std::{sync::Arc, time::Duration};

use raft::Error;
use statemachine::{
    Stamp,
    cluster::{Command, MemberKey},
};
use tokio::time::Instant;

use crate::{
    controller::{Controller, Node, PassOutcome},
    ports::Signer,
};

/// Time for which connections made with the previous certificate may still carry requests.
const SETTLE: Duration = Duration::from_secs(5);

/// Proposes this node's key until the cluster has it.
pub(crate) struct Keys {
    signer: Arc<dyn Signer>,
    /// The current key, and the time after which no connection uses the previous one.
    current: Option<(MemberKey, Instant)>,
    /// The key for which the replacement error was already logged.
    reported: Option<MemberKey>,
}

impl Keys {
    pub(crate) fn new(signer: Arc<dyn Signer>) -> Self {
        Self {
            signer,
            current: None,
            reported: None,
        }
    }

    /// Returns the time left until no connection uses the previous certificate. The leader accepts a key report only
    /// over a connection made with that key's certificate.
    fn settles_in(&mut self, key: MemberKey, node: &Node) -> Duration {
        let settled = match self.current {
            Some((current, settled)) if current == key => settled,
            Some(_) => {
                node.handle.reconnect();
                Instant::now() + SETTLE
            }
            None => Instant::now(),
        };
        self.current = Some((key, settled));
        settled.saturating_duration_since(Instant::now())
    }
}

impl Controller for Keys {
    fn name(&self) -> &'static str {
        "keys"
    }

    fn period(&self) -> Duration {
        Duration::from_secs(1)
    }

    fn runs_while_frozen(&self) -> bool {
        true
    }

    async fn pass(&mut self, node: &Node) -> Result<PassOutcome, Error> {
        let own = node.handle.node();
        let Some(key) = self.signer.member_key() else {
            return Ok(PassOutcome::Idle);
        };
        let left = self.settles_in(key, node);
        let view = node.handle.view();
        let state = view.state();
        if state.cluster.is_removed(own) {
            return Ok(PassOutcome::Idle);
        }
        if let Some(known) = state.cluster.key(own) {
            if !known.accepts(&key) && self.reported.replace(key) != Some(key) {
                tracing::error!(
                    "the other nodes refuse this node's certificate: a later one has replaced its key. Issue this node a new \
                     certificate (`meshkit-node certs node`)"
                );
            }
            if known.rotate_to(&key).is_none() {
                return Ok(PassOutcome::Idle);
            }
        }
        if !left.is_zero() {
            return Ok(PassOutcome::Again(left));
        }
        let command = Command::RecordKey {
            stamp: Stamp::default(),
            node: own,
            key,
        };
        node.handle.propose_cluster_anywhere(command, node.deadline()).await?;
        tracing::info!(key = %key.key, "node key recorded; earlier keys are now refused");
        Ok(PassOutcome::Idle)
    }
}
