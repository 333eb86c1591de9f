//! Checks that a sender is a member. [`crate::net::vouch`] describes the proof.

use bytes::Bytes;
use statemachine::codec::{self, Format};
use statemachine::{Hash, NodeId};

use crate::net::identity::{Refusal, RefusalCode};
use crate::net::message::Message;
use crate::net::vouch::{Challenge, chain_at, proof};
use crate::server::Server;

/// Shared with the dialling side, so that one log filter covers both.
const LOG_TARGET: &str = "meshkit_raft::net::vouch";

/// The first feature level at which every member can provide the proof. Below it, members of the first release may
/// lead.
const LEVEL: u32 = 3;

impl Server {
    /// Returns the challenge to include in the welcome, if the node is not a known member.
    pub(super) fn question(&self, node: NodeId) -> Option<Bytes> {
        let (_, sequence) = self.publisher.view().state().cluster.audit_head();
        let question = codec::encode(Format::Wire, &Challenge { sequence });
        (!self.takes_part(node)).then(|| question.into())
    }

    /// Verifies a node's proof of membership.
    ///
    /// # Errors
    /// The node does not have this cluster's chain.
    pub(super) fn check_vouch(&self, node: NodeId, sequence: u64, shown: Hash) -> Result<(), Refusal> {
        // The hash of the empty chain is not secret.
        let chain = (sequence > 0)
            .then(|| chain_at(&self.publisher.view(), sequence))
            .flatten();
        let vouched = chain.is_some_and(|chain| proof(chain, sequence, node, self.own.node) == shown);
        if !vouched {
            return Err(self.stranger(node));
        }
        tracing::info!(target: LOG_TARGET, %node, sequence, "unknown node proved its membership");
        Ok(())
    }

    fn stranger(&self, node: NodeId) -> Refusal {
        let detail = format!(
            "node {node} is not a member of this cluster as far as node {} knows, and has not shown that it is one",
            self.own.node
        );
        (RefusalCode::NotAMember, detail)
    }

    /// Returns true if a node may lead, campaign and send snapshots without a proof.
    fn takes_part(&self, node: NodeId) -> bool {
        let view = self.publisher.view();
        let state = view.state();
        // A node with an empty chain cannot verify proofs. Its join token pins the nodes that it accepts.
        let judges = state.mesh.feature_level() >= LEVEL && state.cluster.audit_head().1 > 0;
        !judges || self.is_member(node)
    }

    /// Rejects members-only messages from a node that is neither a known member nor has proved its membership.
    pub(super) fn is_of_member(&self, node: NodeId, vouched: bool, message: &Message) -> Result<(), Refusal> {
        let is_for_members = match message {
            Message::Append { .. }
            | Message::Vote { .. }
            | Message::Transfer { .. }
            | Message::SnapshotBegin { .. }
            | Message::SnapshotChunk { .. }
            | Message::SnapshotEnd { .. } => true,
            // Their handlers check membership, because a non-member may request to join.
            _ => false,
        };
        if !is_for_members || vouched || self.takes_part(node) {
            return Ok(());
        }
        Err(self.stranger(node))
    }
}
