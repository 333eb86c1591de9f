//! Relays a committed hand-over to the new active cluster, if the link between the two is down.

use std::time::Duration;

use api_client::Client;
use proto::v1::{
    DeliverHandOverRequest, Failover, GetHandOverRequest, GetReplicationRequest, HandOver, ReplicationStatus,
};

use crate::mutation::MutationArgs;

/// Timeout of the lookup of a running failover, and of its hand-over. It delays the report of an unreachable mesh.
const STATUS_TIMEOUT: Duration = Duration::from_secs(3);

/// Delivers the hand-over of the running failover, if `is_target` accepts it. Returns that failover if it was
/// delivered.
pub async fn relay(
    client: &Client,
    args: &MutationArgs,
    is_target: impl Fn(&Failover) -> bool,
) -> api_client::Result<Option<Failover>> {
    let status = tokio::time::timeout(STATUS_TIMEOUT, client.get_replication(GetReplicationRequest {})).await;
    let running = status.ok().and_then(|status| status.ok()?.message.failover);
    // A cluster that lacks the hand-over still reports the step `frozen`.
    let Some(failover) = running.filter(|failover| failover.step != Failover::STEP_PREFLIGHT && is_target(failover))
    else {
        return Ok(None);
    };
    let Some((hand_over, _)) = fetch(client, &failover).await? else {
        return Ok(None);
    };
    let request = DeliverHandOverRequest {
        signed: hand_over.signed,
        reason: args.reason.clone(),
        ticket: args.ticket.clone(),
        ..DeliverHandOverRequest::default()
    };
    client.in_cluster(&failover.to).deliver_hand_over(request).await?;
    Ok(Some(failover))
}

/// Returns a failover's hand-over and the successor's status, if both clusters respond and the successor lacks it.
pub async fn fetch(client: &Client, failover: &Failover) -> api_client::Result<Option<(HandOver, ReplicationStatus)>> {
    let (source, successor) = (client.in_cluster(&failover.from), client.in_cluster(&failover.to));
    let both = async {
        let hand_over = source.get_hand_over(GetHandOverRequest {}).await?.message;
        let status = successor.get_replication(GetReplicationRequest {}).await?.message;
        api_client::Result::Ok((status.active == failover.from).then_some((hand_over, status)))
    };
    match tokio::time::timeout(STATUS_TIMEOUT, both).await.unwrap_or(Ok(None)) {
        Err(error) if error.code() == "not_found" || error.retryable() => Ok(None),
        result => result,
    }
}

/// Returns the note for a hand-over that was delivered.
pub fn delivery_note(failover: &Failover) -> String {
    format!("carried the hand-over from {} to {}", failover.from, failover.to)
}
