//! The openraft instance of a node.

use openraft::async_runtime::watch::WatchReceiver;
use openraft::errors::{ForwardReason, ForwardToLeader};
use statemachine::NodeId;

use crate::error::{Error, Leader};
use crate::state::machine::StateMachine;
use crate::types::{Endpoint, TypeConfig};

pub(crate) const UNCONFIRMED: &str = "no majority has confirmed the leader recently";

pub(crate) type Raft = openraft::Raft<TypeConfig, StateMachine>;

/// Returns the leader that this node knows, and its address.
pub(crate) fn current_leader(raft: &Raft) -> Option<(u64, Option<Endpoint>)> {
    let metrics = raft.metrics();
    let metrics = metrics.borrow_watched();
    let leader = metrics.current_leader?;
    Some((leader, metrics.membership_config.get_node(&leader).cloned()))
}

/// Waits until this node knows a leader that `is_wanted`, or until openraft stops.
pub(crate) async fn wait_for_leader(raft: &Raft, is_wanted: impl Fn(u64) -> bool) {
    let mut metrics = raft.metrics();
    while !metrics.borrow_and_update().current_leader.is_some_and(&is_wanted) {
        if metrics.changed().await.is_err() {
            return;
        }
    }
}

/// Converts openraft's pointer to the leader into an error.
pub(crate) fn redirect_error(forward: &ForwardToLeader<TypeConfig>, maybe_applied: bool) -> Error {
    let unavailable = |reason: &str| Error::Unavailable {
        reason: reason.into(),
        maybe_applied,
    };
    match forward.reason {
        ForwardReason::LeaseExpired => unavailable(UNCONFIRMED),
        ForwardReason::LeadershipTransfer => unavailable("leadership is being handed over"),
        ForwardReason::NotLeader => {
            let leader = forward.leader_id.zip(forward.leader_node.as_ref());
            let leader = leader.map(|(node, at)| Leader {
                node: NodeId(node),
                api: at.api.clone(),
            });
            Error::NotLeader { leader }
        }
    }
}
