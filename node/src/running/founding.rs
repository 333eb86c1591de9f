//! The start of an empty node: it founds its cluster, or waits for it.

use std::time::Duration;

use raft::{Endpoint, Handle};
use statemachine::NodeId;
use tokio::time::Instant;

use crate::config::Config;
use crate::exit::{Exit, Failure};

/// Timeout for founding a cluster, which writes one entry to this node's log.
const BOOTSTRAP_TIMEOUT: Duration = Duration::from_secs(30);

/// Delay before the first log line about waiting for the cluster.
const WAITING_LOG_AFTER: Duration = Duration::from_secs(2);

/// Interval between further log lines about waiting for the cluster.
const WAITING_LOG_INTERVAL: Duration = Duration::from_secs(30);

/// Timeout for asking the configured members whether they know this empty node.
const MEMBERSHIP_QUERY_TIMEOUT: Duration = Duration::from_secs(2);

/// Time within which a node stops itself after other nodes have permanently rejected it.
const FATAL_TIMEOUT: Duration = Duration::from_millis(500);

/// Founds the cluster, unless an earlier start has done so.
pub(super) async fn bootstrap_cluster(config: &Config, handle: &Handle) -> Result<(), Failure> {
    if handle.status().initialized {
        return Ok(());
    }
    let members = &config.mesh.members.0;
    if !members.iter().any(|member| member.id == config.node.id) {
        let why = format!(
            "node {} founds the cluster but is not among `mesh.members`",
            config.node.id
        );
        return Err(Failure::new(Exit::Config, why));
    }
    match handle
        .initialize(self::members(config), Instant::now() + BOOTSTRAP_TIMEOUT)
        .await
    {
        Ok(()) => {
            tracing::info!("the cluster is founded");
            Ok(())
        }
        Err(_) if handle.status().initialized => Ok(()),
        Err(raft::Error::Fatal(fatal)) => Err(fatal.into()),
        Err(error) => Err(Failure::new(Exit::Failed, format!("cannot found the cluster: {error}"))),
    }
}

/// Returns the cluster's initial members from the configuration.
pub(super) fn members(config: &Config) -> Vec<(NodeId, Endpoint)> {
    let members = config.mesh.members.0.iter().map(|member| {
        let endpoint = Endpoint {
            raft: member.raft.clone(),
            api: member.api.clone(),
        };
        (NodeId(member.id), endpoint)
    });
    members.collect()
}

/// Periodically logs what an empty node is waiting for.
pub(super) async fn log_while_waiting(handle: Handle, configured: Vec<(NodeId, Endpoint)>) {
    let mut status = handle.watch_status();
    // A cluster that is being founded or loaded from disk appears within this delay.
    tokio::time::sleep(WAITING_LOG_AFTER).await;
    // A node that lists this one as a member. If there is one, the log must not suggest founding a new cluster.
    let mut known_to = None;
    loop {
        if known_to.is_none() {
            known_to = handle
                .find_node_with_data(&configured, Instant::now() + MEMBERSHIP_QUERY_TIMEOUT)
                .await;
            // Another node may have reported that this one was removed, or that its directory is a stale copy.
            if tokio::time::timeout(FATAL_TIMEOUT, handle.fatal()).await.is_ok() {
                return;
            }
        }
        let (initialized, leader, arrived) = {
            let status = status.borrow_and_update();
            let leader = status.leader.as_ref().map(|leader| leader.node);
            (status.initialized, leader, status.snapshot_received_bytes)
        };
        if initialized {
            return;
        }
        known_to = known_to.or(leader);
        match (known_to, leader) {
            (Some(_), Some(leader)) => tracing::info!(
                %leader,
                snapshot_bytes = arrived,
                "this node is being rebuilt by its cluster: no action is needed; wait until it logs that it has recovered"
            ),
            (Some(node), None) => tracing::warn!(
                member = %node,
                "this node has no data, and will be rebuilt by its cluster once that has a leader: leave it running, and \
                 make sure that a majority of the other nodes is running"
            ),
            (None, _) => tracing::warn!(
                "this node has no data and waits for its cluster to find it. If its data was removed so that the others \
                 rebuild it, start them and leave it running. Only if it is the first node of a new mesh, stop it and run \
                 `meshkit-node init --config FILE` with its configuration, on this one node only"
            ),
        }
        let logged_at = Instant::now();
        while !status.borrow_and_update().initialized && logged_at.elapsed() < WAITING_LOG_INTERVAL {
            match tokio::time::timeout(WAITING_LOG_INTERVAL, status.changed()).await {
                Ok(Ok(())) | Err(_) => {}
                Ok(Err(_)) => return,
            }
        }
    }
}
