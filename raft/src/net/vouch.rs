//! Tells members that this node has not heard of from nodes that merely hold a certificate (docs/adr/0015).
//!
//! A follower that was away does not know the members that were added since, and one of them may lead by now. Only
//! members receive the cluster's own audit chain, with the log or with a snapshot. So a sender that can hash the chain at
//! an entry which this node has too was let in by members.
//!
//! The welcome asks an unknown sender for it, and the sender answers with [`Message::Vouch`] before anything else. Until
//! then the connection is good for a request to join, and for nothing that Raft goes by.

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use statemachine::codec::{self, Format};
use statemachine::{Hash, NodeId, audit};

use crate::net::life::Lives;
use crate::net::message::Message;
use crate::state::view::View;

/// Part of a welcome: the number of entries that the asking node has of the chain.
#[derive(Serialize, Deserialize)]
pub(crate) struct Question {
    pub sequence: u64,
}

/// Hash over the chain at an entry, of use only to this sender and for this receiver.
pub(crate) fn proof(chain: Hash, sequence: u64, from: NodeId, to: NodeId) -> Hash {
    let [sequence, from, to] = [sequence, from.0, to.0].map(u64::to_be_bytes);
    audit::request_hash(&[b"meshkit-vouch-v1", &chain.0, &sequence, &from, &to])
}

/// The chain's hash after an entry; none where the entry is not there, or cannot be read.
pub(crate) fn chain_at(view: &View, sequence: u64) -> Option<Hash> {
    view.inner.history.cluster_chain(sequence).unwrap_or_else(|error| {
        tracing::error!(%error, sequence, "the cluster's audit chain could not be read");
        None
    })
}

/// Answers what a welcome asks. None where it asks nothing, or where this node has nothing to show yet.
pub(super) fn answer(lives: &Lives, from: NodeId, to: u64, question: &[Bytes]) -> Option<Message> {
    let question: Question = codec::decode(Format::Wire, question.first()?).ok()?;
    let view = lives.known.as_ref()?.view();
    // The latest entry that both have.
    let (_, own) = view.state().cluster.audit_head();
    let sequence = question.sequence.min(own);
    let chain = chain_at(&view, sequence)?;
    Some(Message::Vouch {
        sequence,
        proof: proof(chain, sequence, from, NodeId(to)),
    })
}
