//! Health of this node, and checkups of other nodes.

use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt;
use futures::stream::FuturesUnordered;
use statemachine::{NodeId, Revision};
use tokio::time::Instant;

use crate::consensus::checkup::Checkup;
use crate::error::Error;
use crate::handle::Handle;
use crate::net::NetError;
use crate::net::message::{Lane, Message};
use crate::net::pace::Pace;
use crate::state::health::Health;
use crate::types::Endpoint;

impl Handle {
    /// Returns this node's own health.
    pub fn health(&self) -> &Arc<Health> {
        &self.node.integrity.health
    }

    /// Returns the reason if this node's state is corrupt. The state must then not be served.
    pub fn corruption(&self) -> Option<String> {
        self.node.integrity.corruption()
    }

    /// Returns this node's delays.
    pub fn pace(&self) -> Pace {
        self.node.timing.pace.get()
    }

    /// Returns the members that report themselves as [sick](Pace::is_sick), including this node.
    pub fn sick_nodes(&self) -> Vec<(NodeId, Pace)> {
        let mut nodes = self.node.timing.contacts.paces();
        nodes.push((self.node(), self.pace()));
        nodes.retain(|(_, pace)| pace.is_sick());
        nodes
    }

    /// Returns true if this leader cannot commit, because its own disk or those of too many followers have hung for this
    /// long. A majority still confirms such a leader, because a confirmation needs no disk.
    pub fn is_blocked_by_hung_disks(&self, time: Duration) -> bool {
        self.pace().has_waited_for_disk(time) || self.node.timing.contacts.is_blocked_by_hung_disks(time)
    }

    /// Requests the vitals of a node, which may be this one. `revision` selects the digest to report.
    ///
    /// # Errors
    /// [`Error::Unavailable`] or [`Error::DeadlineExceeded`] if the node does not respond.
    pub async fn checkup(&self, node: NodeId, revision: Revision, deadline: Instant) -> Result<Checkup, Error> {
        let response = self.node.prober.probe(&self.node.pool, node, revision, deadline);
        response.await.map_err(|error| match error {
            NetError::Timeout => Error::DeadlineExceeded { maybe_applied: false },
            error => Error::unavailable(error.to_string()),
        })
    }

    /// Asks nodes whether they hold data of this node's cluster and have this node as a member. Returns the first that does.
    pub async fn find_node_with_data(&self, nodes: &[(NodeId, Endpoint)], deadline: Instant) -> Option<NodeId> {
        let others = nodes.iter().filter(|(node, _)| *node != self.node());
        let mut probes: FuturesUnordered<_> = others
            .map(async |(node, endpoint)| {
                let link = self.node.pool.link(node.0, endpoint, Lane::Control);
                let conn = link.conn(deadline).await.ok()?;
                // Nodes report their vitals only to members.
                let message = Message::Checkup { revision: 0 };
                let response = conn.request(message, Vec::new(), deadline).await.ok()?;
                let (vitals, _) = response.into_report()?;
                (vitals.revision > 0).then_some(*node)
            })
            .collect();
        while let Some(result) = probes.next().await {
            if result.is_some() {
                return result;
            }
        }
        None
    }
}
