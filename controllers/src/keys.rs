//! Each node reports the key that it proves itself by to the cluster, so that earlier keys of it are refused.

use std::{sync::Arc, time::Duration};

use raft::Error;
use statemachine::{
    Stamp,
    cluster::{Command, MemberKey},
};
use tokio::time::Instant;

use crate::{
    controller::{Controller, Node, Pass},
    ports::Signer,
};

/// The feature level from which on the cluster knows keys.
const LEVEL: u32 = 3;
/// For how long connections that were made with the certificate before may still carry requests.
const SETTLE: Duration = Duration::from_secs(5);

/// Proposes this node's key until the cluster has it.
pub(crate) struct Keys {
    signer: Arc<dyn Signer>,
    /// The key in use, and the time from which on no connection is in use that was made with the one before.
    current: Option<(MemberKey, Instant)>,
    /// The key that the log was told of as replaced.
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

    /// For how long connections may still be in use that were made with the certificate before. The leader takes a report
    /// only over a connection that was made with the certificate that it is about.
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

    async fn pass(&mut self, node: &Node) -> Result<Pass, Error> {
        let own = node.handle.node();
        let Some(key) = self.signer.member_key() else {
            return Ok(Pass::Idle);
        };
        let left = self.settles_in(key, node);
        let view = node.handle.view();
        let state = view.state();
        if state.mesh.feature_level() < LEVEL || state.cluster.is_removed(own) {
            return Ok(Pass::Idle);
        }
        if let Some(known) = state.cluster.key(own) {
            if !known.admits(&key) && self.reported.replace(key) != Some(key) {
                tracing::error!(
                    "the other nodes refuse this node's certificate: a later one has replaced its key. Issue this node a new \
                     certificate (`meshkit-node certs node`)"
                );
            }
            if known.followed_by(&key).is_none() {
                return Ok(Pass::Idle);
            }
        }
        if !left.is_zero() {
            return Ok(Pass::Again(left));
        }
        let command = Command::RecordKey {
            stamp: Stamp::default(),
            node: own,
            key,
        };
        node.handle.propose_cluster_anywhere(command, node.deadline()).await?;
        tracing::info!(key = %key.key, "the cluster knows this node by this key; earlier ones are refused");
        Ok(Pass::Idle)
    }
}
