//! The openraft instance of a node.

use openraft::async_runtime::watch::WatchReceiver;

use crate::state::machine::StateMachine;
use crate::types::{Endpoint, TypeConfig};

pub(crate) type Raft = openraft::Raft<TypeConfig, StateMachine>;

/// Returns the leader that this node knows, and its address.
pub(crate) fn leader_of(raft: &Raft) -> Option<(u64, Option<Endpoint>)> {
    let metrics = raft.metrics();
    let metrics = metrics.borrow_watched();
    let leader = metrics.current_leader?;
    Some((leader, metrics.membership_config.get_node(&leader).cloned()))
}
