//! Decides if a node may continue alone.

use raft::single::OfflineNode;
use raft::{Endpoint, Identity};
use statemachine::NodeId;

use super::usage_error;
use crate::config::Config;
use crate::exit::Failure;

/// Returns the addresses that the configuration gives the node, if its cluster knows it by others.
#[must_use]
pub fn new_addresses(node_state: &OfflineNode, config: &Config) -> Option<Endpoint> {
    let own = config.own_addresses().ok()?;
    let configured = Endpoint {
        raft: own.raft,
        api: own.api,
    };
    let known = node_state.members.get(&NodeId(own.id))?;
    (*known != configured).then_some(configured)
}

/// Rejects the recovery if there is nothing to recover, or if a majority of the voters is reachable.
///
/// # Errors
/// Exit 2, with the reason.
pub fn check_preconditions(
    node_state: &OfflineNode,
    own: &Identity,
    has_moved: bool,
    is_reachable: impl Fn(NodeId) -> bool,
) -> Result<(), Failure> {
    if node_state.members.is_empty() {
        return Err(usage_error(format!(
            "node {} has no data of cluster {} yet: it was being rebuilt, or never joined. Recover on another node",
            own.node, own.cluster
        )));
    }
    if !node_state.members.contains_key(&own.node) {
        return Err(usage_error(format!(
            "node {} is not a member of cluster {}: recover on a member",
            own.node, own.cluster
        )));
    }
    if node_state.members.len() == 1 && !has_moved {
        return Err(usage_error(format!(
            "node {} is the only member of cluster {} already: start it",
            own.node, own.cluster
        )));
    }
    let others = node_state.voters.iter().filter(|voter| **voter != own.node);
    let reachable: Vec<NodeId> = others.copied().filter(|voter| is_reachable(*voter)).collect();
    if reachable.len() > node_state.voters.len() / 2 {
        let reachable: Vec<String> = reachable.iter().map(ToString::to_string).collect();
        return Err(usage_error(format!(
            "nodes {} respond and are a majority: the cluster has not lost quorum. If only this node is broken, empty its \
             directory and start it. To abandon the other nodes, stop them first",
            reachable.join(", ")
        )));
    }
    Ok(())
}
