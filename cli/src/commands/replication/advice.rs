//! Checks a cluster's advice from this machine, which may reach clusters that cannot reach each other.

use std::time::Duration;

use api_client::{CallOptions, Client, Consistency, methods::ListClusters};
use proto::v1::{GetReplicationRequest, ListClustersRequest, ReplicationStatus};

use crate::hand_over;

/// The time for which an active cluster is searched.
const SEARCH_TIMEOUT: Duration = Duration::from_secs(2);
const WATCH: &str = "mesh replication watch";

/// Returns the cluster that holds the mesh lease, if this machine reaches it. Only that one serves a linearizable read.
pub(in crate::commands) async fn find_serving(client: &Client) -> Option<String> {
    let options = CallOptions {
        timeout: Some(SEARCH_TIMEOUT),
        consistency: Some(Consistency::Linearizable),
        ..CallOptions::default()
    };
    let client = client.in_any_cluster();
    let read = client.call::<ListClusters>(ListClustersRequest::default(), options);
    read.await.ok()?;
    client.active_cluster()
}

/// Returns true if the cluster that a status names as active responds to this machine, and believes that too.
async fn is_active_alive(client: &Client, status: &ReplicationStatus) -> bool {
    let client = client.in_cluster(&status.active);
    let own = tokio::time::timeout(SEARCH_TIMEOUT, client.get_replication(GetReplicationRequest {})).await;
    matches!(own, Ok(Ok(own)) if own.message.active == status.active)
}

/// Replaces advice that does not hold from this machine. Returns true if the status reports an outage, and this
/// machine finds no serving cluster either.
pub(in crate::commands) async fn verify(client: &Client, status: &mut ReplicationStatus) -> bool {
    if status.outage.is_none() {
        return false;
    }
    let can_deliver = async {
        match &status.failover {
            Some(failover) if status.next_fallback.is_some() => match hand_over::fetch(client, failover).await {
                // Only the successor knows if it can obtain the lease.
                Ok(found) => found.is_some_and(|(_, successor)| successor.next_fallback.is_some()),
                // A refusal, such as a missing scope, is no reason for an emergency promotion.
                Err(_) => true,
            },
            Some(_) | None => false,
        }
    };
    let is_cut_off = async { status.next.contains(" --emergency") && is_active_alive(client, status).await };
    let (serving, can_deliver, is_cut_off) = tokio::join!(find_serving(client), can_deliver, is_cut_off);
    let considers_failover = status.advice.is_some() || status.next.starts_with("mesh clusters promote ");
    if can_deliver {
        status.advice = Some("The hand-over is committed. The next command delivers it, and no write is lost.".into());
    } else if let Some(active) = serving
        .as_ref()
        .filter(|active| considers_failover && **active != status.answered_by)
    {
        status.advice = Some(format!(
            "No failover is needed, because {active} responds to this machine and is active. \
             If {} does not catch up, repair its link to {active}.",
            status.answered_by
        ));
        WATCH.clone_into(&mut status.next);
    } else if is_cut_off {
        status.advice = Some(format!(
            "{} responds to this machine, but is cut off. Repair its links, which loses no write. \
             If that takes too long, run `{}`.",
            status.active, status.next
        ));
        // Without a third voter, one broken link is the whole fault.
        if status.witness.is_none() && status.clusters.len() == 2 {
            WATCH.clone_into(&mut status.next);
        }
    } else if let Some(fallback) = status.next_fallback.take() {
        status.advice = Some(format!(
            "{} This machine has found no hand-over that it can deliver.",
            status.advice()
        ));
        status.next = fallback;
    }
    serving.is_none()
}
