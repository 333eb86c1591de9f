//! Background tasks: one refreshes the shared state, and one attempts forbidden changes.

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use api_client::{Client, methods::CordonPeer};
use proto::v1::{CordonPeerRequest, ListOperationsRequest, ListPeersRequest, operation, peer};

use super::{
    stage::{self, BatchState, SharedState},
    work::Operator,
};
use crate::{Error, Result};

/// Interval between refreshes.
const REFRESH_INTERVAL: Duration = Duration::from_millis(500);

/// Interval between forbidden attempts. At this rate, the trail records each refusal individually.
const ATTEMPT_INTERVAL: Duration = Duration::from_millis(200);

/// Updates the shared state with finished drains and drained peers, until the operators stop.
pub async fn track(client: Client, shared: Arc<SharedState>) {
    while !shared.should_stop() {
        refresh(&client, &shared).await;
        tokio::time::sleep(REFRESH_INTERVAL).await;
    }
}

/// Refreshes the shared state once. Errors are ignored, because the next refresh retries.
async fn refresh(client: &Client, shared: &SharedState) {
    let begun = Instant::now();
    let request = ListOperationsRequest {
        state: operation::State::Running.into(),
        limit: 1_000,
        ..ListOperationsRequest::default()
    };
    if let Ok(response) = client.list_operations(request).await {
        let running: Vec<_> = response.message.items.into_iter().map(|one| one.selector).collect();
        for (index, batch) in shared.batches.lock().iter_mut().enumerate() {
            // A drain that was approved after the list request may be missing from the list.
            let approved = matches!(batch, BatchState::Running(since) if *since < begun);
            if approved && !running.contains(&stage::selector(index)) {
                *batch = BatchState::Free;
            }
        }
    }
    let request = ListPeersRequest {
        status: peer::Status::Drained.into(),
        limit: 1_000,
        ..ListPeersRequest::default()
    };
    if let Ok(response) = client.list_peers(request).await {
        response.message.items.iter().for_each(|peer| shared.update_peer(peer));
    }
}

/// Waits until no operation is running. Reactivates peers meanwhile, because mass drains wait for enough active peers.
///
/// # Errors
/// An operation is still running after `within`. The error names it.
pub async fn wait_for_operations(client: &Client, helper: &mut Operator, within: Duration) -> Result<()> {
    let (start, mut last) = (Instant::now(), String::new());
    while start.elapsed() < within {
        refresh(client, &helper.shared).await;
        helper.reactivate_peers().await;
        let request = ListOperationsRequest {
            state: operation::State::Running.into(),
            limit: 1,
            ..ListOperationsRequest::default()
        };
        if let Ok(response) = client.list_operations(request).await {
            let Some(running) = response.message.items.first() else {
                return Ok(());
            };
            last = format!("{} of {}: {}", running.id, running.target, running.detail);
        }
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    Err(Error::Timeout {
        what: format!("all drains to end; still running: {last}"),
        seconds: within.as_secs(),
    })
}

impl Operator {
    /// Repeatedly tries to change peers with a read-only token. No other operator uses these peer ids.
    pub async fn attempt_forbidden(&mut self) {
        while !self.shared.should_stop() {
            let mut intent = self.new_intent("peers.cordon", String::new());
            let id = format!("forbidden-{}", intent.number);
            intent.target = format!("peer/{id}");
            let request = CordonPeerRequest {
                id,
                ..CordonPeerRequest::default()
            };
            // The outcome is in the journal, and is checked at the end.
            let _ = self.send::<CordonPeer>(intent, request).await;
            tokio::time::sleep(ATTEMPT_INTERVAL).await;
        }
    }
}
