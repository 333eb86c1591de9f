//! Distinguishes members that this node does not know yet from nodes that only hold a certificate (docs/adr/0015).
//!
//! A follower that was down does not know the members added since, and one of them may now lead. Only members receive
//! the cluster's audit chain, through the log or a snapshot. So a sender proves its membership by hashing the chain at
//! an entry that this node also has.
//!
//! The welcome challenges an unknown sender, which responds with [`Message::Vouch`] before any other message. Until
//! then, the connection accepts a join request but no Raft messages.

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use statemachine::codec::{self, Format};
use statemachine::{Hash, NodeId, audit};

use crate::net::incarnation::NodeVerifier;
use crate::net::message::Message;
use crate::state::view::View;

/// The challenge in a welcome: the length of the challenger's chain.
#[derive(Serialize, Deserialize)]
pub(crate) struct Challenge {
    pub sequence: u64,
}

/// Hashes the chain at an entry, bound to this sender and receiver.
pub(crate) fn proof(chain: Hash, sequence: u64, from: NodeId, to: NodeId) -> Hash {
    let [sequence, from, to] = [sequence, from.0, to.0].map(u64::to_be_bytes);
    audit::request_hash(&[b"meshkit-vouch-v1", &chain.0, &sequence, &from, &to])
}

/// Returns the chain's hash after an entry, or `None` if the entry is missing or unreadable.
pub(crate) fn chain_at(view: &View, sequence: u64) -> Option<Hash> {
    view.inner.history.cluster_chain(sequence).unwrap_or_else(|error| {
        tracing::error!(%error, sequence, "the cluster's audit chain could not be read");
        None
    })
}

/// Builds the response to a welcome's challenge. Returns `None` if there is no challenge, or this node has no chain
/// yet.
pub(super) fn answer_challenge(verifier: &NodeVerifier, from: NodeId, to: u64, challenge: &[Bytes]) -> Option<Message> {
    let challenge: Challenge = codec::decode(Format::Wire, challenge.first()?).ok()?;
    let view = verifier.records.as_ref()?.view();
    // The latest entry that both have.
    let (_, own) = view.state().cluster.audit_head();
    let sequence = challenge.sequence.min(own);
    let chain = chain_at(&view, sequence)?;
    Some(Message::Vouch {
        sequence,
        proof: proof(chain, sequence, from, NodeId(to)),
    })
}
