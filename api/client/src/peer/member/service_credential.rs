//! Shows the service's credential to the mesh now and then, so that `mesh status` can warn before it expires.
//!
//! A joined peer authenticates with its own secret. Without these calls, the mesh would see the service's token only
//! at the next deploy, which may be too late.

use std::time::Duration;

use proto::v1::CanIRequest;
use tokio::time::{Instant, sleep};

use crate::Client;

/// Interval between two calls with an unchanged credential.
const PRESENT_INTERVAL: Duration = Duration::from_secs(3_600);
/// Interval between checks for a new token. The peer's heartbeats read its file.
const CHECK_INTERVAL: Duration = Duration::from_secs(5);

/// Presents the credential of a client that has just joined with it. Runs until it is dropped.
pub(super) async fn keep_presenting(client: Client) {
    loop {
        let presented = client.context_authorization();
        let due = Instant::now() + PRESENT_INTERVAL;
        while Instant::now() < due && client.context_authorization() == presented {
            sleep(CHECK_INTERVAL).await;
        }

        let request = CanIRequest {
            what: "mesh.read".to_owned(),
        };
        if let Err(error) = client.can_i(request).await {
            tracing::debug!(%error, "cannot present the service's credential");
        }
    }
}
