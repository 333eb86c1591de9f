//! The calls that begin and end a membership.

use std::{sync::Arc, time::Duration};

use futures::future::BoxFuture;
use proto::v1::{JoinPeerRequest, LeavePeerRequest};

use crate::{
    CallOptions, Client, Result, methods,
    peer::{ClientWire, Wire},
};

/// The time limit of `LeavePeer`. If the call fails, the name is free once the lease has expired.
const LEAVE_TIMEOUT: Duration = Duration::from_secs(3);

/// The result of a successful join.
pub(in crate::peer) struct Admission {
    pub(in crate::peer) id: String,
    /// Authenticates with the peer's own secret.
    pub(in crate::peer) wire: Arc<dyn Wire>,
    /// Calls `LeavePeer` if it is awaited.
    pub(in crate::peer) leave: BoxFuture<'static, Result<()>>,
}

/// Joins peers with the shared credential of their service.
pub(in crate::peer) trait Registrar: Send + Sync {
    fn join(&self, request: JoinPeerRequest, within: Duration) -> BoxFuture<'_, Result<Admission>>;

    /// Returns a random pause before the next join, of at least half of `pause`.
    fn jitter(&self, pause: Duration) -> Duration {
        rand::random_range(pause / 2..=pause)
    }
}

impl Registrar for Client {
    fn join(&self, request: JoinPeerRequest, within: Duration) -> BoxFuture<'_, Result<Admission>> {
        Box::pin(async move {
            // Each call gets a new idempotency key, and reads the token file again if the token is refused.
            let response = self
                .call::<methods::JoinPeer>(request, with_timeout(within))
                .await?
                .message;
            let id = response.peer.unwrap_or_default().id;
            // Nodes prefer a bearer token to the connection's client certificate.
            let client = self.with_token(&response.secret.into())?;
            let wire = Arc::new(ClientWire::new(client.clone()));
            let request = LeavePeerRequest {
                id: id.clone(),
                ..LeavePeerRequest::default()
            };
            let leave = Box::pin(async move {
                let left = client.call::<methods::LeavePeer>(request, with_timeout(LEAVE_TIMEOUT));
                left.await.map(drop)
            });
            Ok(Admission { id, wire, leave })
        })
    }
}

fn with_timeout(timeout: Duration) -> CallOptions {
    CallOptions {
        timeout: Some(timeout),
        ..CallOptions::default()
    }
}
