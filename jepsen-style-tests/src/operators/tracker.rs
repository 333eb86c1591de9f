//! Background tasks: one refreshes the shared state, and one attempts forbidden changes.

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use api_client::{Client, methods::CordonPeer};
use proto::v1::{CordonPeerRequest, ListOperationsRequest, ListPeersRequest, operation, peer};

use super::{
    stage::{self, Batch, SharedState},
    work::Operator,
};
use crate::{Error, Result};

/// Interval between refreshes.
const REFRESH_EVERY: Duration = Duration::from_millis(500);

/// Interval between forbidden attempts. At this rate, the trail records each refusal individually.
const TRY_EVERY: Duration = Duration::from_millis(200);

/// Updates the shared state with finished drains and drained peers, until the operators stop.
pub async fn track(client: Client, stage: Arc<SharedState>) {
    while !stage.is_over() {
        refresh(&client, &stage).await;
        tokio::time::sleep(REFRESH_EVERY).await;
    }
}

/// Refreshes the shared state once. Errors are ignored, because the next refresh retries.
async fn refresh(client: &Client, stage: &SharedState) {
    let begun = Instant::now();
    let request = ListOperationsRequest {
        state: operation::State::Running.into(),
        limit: 1_000,
        ..ListOperationsRequest::default()
    };
    if let Ok(answer) = client.list_operations(request).await {
        let running: Vec<_> = answer.message.items.into_iter().map(|one| one.selector).collect();
        for (index, batch) in stage.batches.lock().iter_mut().enumerate() {
            // A drain that was approved after the list request may be missing from the list.
            let approved = matches!(batch, Batch::Runs(since) if *since < begun);
            if approved && !running.contains(&stage::selector(index)) {
                *batch = Batch::Free;
            }
        }
    }
    let request = ListPeersRequest {
        status: peer::Status::Drained.into(),
        limit: 1_000,
        ..ListPeersRequest::default()
    };
    if let Ok(answer) = client.list_peers(request).await {
        answer.message.items.iter().for_each(|peer| stage.learn(peer));
    }
}

/// Waits until no operation is running. Reactivates peers meanwhile, because mass drains wait for enough active peers.
///
/// # Errors
/// An operation is still running after `within`. The error names it.
pub async fn until_nothing_runs(client: &Client, helper: &mut Operator, within: Duration) -> Result<()> {
    let (start, mut last) = (Instant::now(), String::new());
    while start.elapsed() < within {
        refresh(client, &helper.stage).await;
        helper.bring_back().await;
        let request = ListOperationsRequest {
            state: operation::State::Running.into(),
            limit: 1,
            ..ListOperationsRequest::default()
        };
        if let Ok(answer) = client.list_operations(request).await {
            let Some(running) = answer.message.items.first() else {
                return Ok(());
            };
            last = format!("{} of {}: {}", running.id, running.target, running.detail);
        }
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    Err(Error::Late {
        what: format!("all drains to end; there is {last}"),
        seconds: within.as_secs(),
    })
}

impl Operator {
    /// Repeatedly tries to change peers with a read-only token. No other operator uses these peer ids.
    pub async fn attempt_forbidden(&mut self) {
        while !self.stage.is_over() {
            let mut ask = self.ask("peers.cordon", String::new());
            let id = format!("forbidden-{}", ask.number);
            ask.target = format!("peer/{id}");
            let request = CordonPeerRequest {
                id,
                ..CordonPeerRequest::default()
            };
            // The outcome is in the journal, and is checked at the end.
            let _ = self.send::<CordonPeer>(ask, request).await;
            tokio::time::sleep(TRY_EVERY).await;
        }
    }
}
