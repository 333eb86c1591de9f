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

impl Server {
    /// Returns the challenge to include in the welcome, if the node is not a known member.
    pub(super) fn challenge_for(&self, node: NodeId) -> Option<Bytes> {
        let (_, sequence) = self.publisher.view().state().cluster.audit_head();
        let challenge = codec::encode(Format::Wire, &Challenge { sequence });
        (!self.is_exempt_from_proof(node)).then(|| challenge.into())
    }

    /// Verifies a node's proof of membership.
    ///
    /// # Errors
    /// The node does not have this cluster's chain.
    pub(super) fn check_proof(&self, node: NodeId, sequence: u64, presented: Hash) -> Result<(), Refusal> {
        // The hash of the empty chain is not secret.
        let chain = (sequence > 0)
            .then(|| chain_at(&self.publisher.view(), sequence))
            .flatten();
        let is_valid = chain.is_some_and(|chain| proof(chain, sequence, node, self.own.node) == presented);
        if !is_valid {
            return Err(self.non_member_refusal(node));
        }
        tracing::info!(target: LOG_TARGET, %node, sequence, "unknown node proved its membership");
        Ok(())
    }

    fn non_member_refusal(&self, node: NodeId) -> Refusal {
        let detail = format!(
            "node {node} is not a member of this cluster as far as node {} knows, and has not proved its membership",
            self.own.node
        );
        (RefusalCode::NotAMember, detail)
    }

    /// Returns true if a node may lead, campaign and send snapshots without a proof.
    fn is_exempt_from_proof(&self, node: NodeId) -> bool {
        // A node with an empty chain cannot verify proofs. Its join token pins the nodes that it accepts.
        let (_, sequence) = self.publisher.view().state().cluster.audit_head();
        sequence == 0 || self.is_member(node)
    }

    /// Rejects members-only messages from a node that is neither a known member nor has proved its membership.
    pub(super) fn check_membership(&self, node: NodeId, has_proof: bool, message: &Message) -> Result<(), Refusal> {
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
        if !is_for_members || has_proof || self.is_exempt_from_proof(node) {
            return Ok(());
        }
        Err(self.non_member_refusal(node))
    }
}
