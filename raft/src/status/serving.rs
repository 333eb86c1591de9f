//! Keeps [`Handle::watch_serving`](crate::Handle::watch_serving) current. On a follower, obtains the *cleared* flag
//! from the leader.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::{Instant, sleep};

use crate::consensus::mesh_lease::MeshLease;
use crate::consensus::reads::Reads;
use crate::status::Status;

/// Pause between a follower's attempts to be cleared.
const CLEAR_PAUSE: Duration = Duration::from_millis(200);
/// Deadline of one such attempt.
const CLEAR_WITHIN: Duration = Duration::from_secs(5);

/// Runs until the node stops.
pub(crate) async fn run(lease: Arc<MeshLease>, reads: Reads, status: watch::Receiver<Status>) {
    futures::future::join(publish(&lease, status), obtain_clearance(&lease, &reads)).await;
}

async fn publish(lease: &MeshLease, mut status: watch::Receiver<Status>) {
    let mut changes = lease.watch();
    loop {
        // Read first: a lease that expires between the two calls must still wake this loop.
        let remaining = lease.remaining();
        lease.publish_serving(status.borrow_and_update().is_leader());
        let expiry = async {
            match remaining {
                Some(remaining) => sleep(remaining).await,
                None => std::future::pending().await,
            }
        };
        tokio::select! {
            biased;
            changed = status.changed() => if changed.is_err() { return },
            _ = changes.changed() => {}
            () = expiry => {}
        }
    }
}

/// Polls the leader until it reports that it may serve. This node can then take over without contacting other clusters.
async fn obtain_clearance(lease: &MeshLease, reads: &Reads) {
    let mut changes = lease.watch();
    while !lease.is_cleared_to_serve() {
        if lease.needs_clearing() {
            // A successful read clears this process.
            reads.active_index(Instant::now() + CLEAR_WITHIN).await.ok();
            sleep(CLEAR_PAUSE).await;
        } else if changes.changed().await.is_err() {
            return;
        }
    }
}
