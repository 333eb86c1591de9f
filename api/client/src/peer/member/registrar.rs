//! The calls that begin and end a membership.

use std::{sync::Arc, time::Duration};

use futures::future::BoxFuture;
use proto::v1::{JoinPeerRequest, LeavePeerRequest};
use secrecy::{ExposeSecret as _, SecretString};

use crate::{
    CallOptions, Client, Result,
    exit_proof::Holder,
    methods,
    peer::{ClientWire, Wire},
    routing::Role,
};

/// The time limit of `LeavePeer`. If the call fails, the name is free once the lease has expired.
const LEAVE_TIMEOUT: Duration = Duration::from_secs(3);

/// Calls `LeavePeer`. With true, the mesh records a crash instead of a clean stop.
pub(in crate::peer) type Leave = Box<dyn FnOnce(bool) -> BoxFuture<'static, Result<()>> + Send>;

/// The result of a successful join.
pub(in crate::peer) struct Admission {
    pub(in crate::peer) id: String,
    pub(in crate::peer) secret: SecretString,
    /// Authenticates with the peer's own secret.
    pub(in crate::peer) wire: Arc<dyn Wire>,
    pub(in crate::peer) leave: Leave,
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
            let lease = request.lease.and_then(|lease| Duration::try_from(lease).ok());
            // Each call gets a new idempotency key, and reads the token file again if the token is refused.
            let client = self.with_role(Role::Peer);
            let response = client
                .call::<methods::JoinPeer>(request, with_timeout(within))
                .await?
                .message;
            let id = response.peer.unwrap_or_default().id;
            // Nodes prefer a bearer token to the connection's client certificate.
            let secret = response.secret.into();
            let client = client.with_token(&secret)?;
            let wire = Arc::new(ClientWire::new(client.clone()).with_lease(lease));
            let request = LeavePeerRequest {
                id: id.clone(),
                ..LeavePeerRequest::default()
            };
            let leave: Leave = Box::new(move |crashed| {
                Box::pin(async move {
                    let request = LeavePeerRequest { crashed, ..request };
                    let left = client.call::<methods::LeavePeer>(request, with_timeout(LEAVE_TIMEOUT));
                    left.await.map(drop)
                })
            });
            Ok(Admission {
                id,
                secret,
                wire,
                leave,
            })
        })
    }
}

/// Joins with an exit proof.
pub(super) struct ProvingRegistrar {
    pub(super) client: Client,
    pub(super) holder: Arc<Holder>,
}

impl Registrar for ProvingRegistrar {
    fn join(&self, request: JoinPeerRequest, within: Duration) -> BoxFuture<'_, Result<Admission>> {
        Box::pin(async move {
            self.holder.report_predecessors().await;
            let admission = Registrar::join(&self.client, request, within).await?;
            self.holder.hold(&admission.id, admission.secret.expose_secret());
            let (leave, holder) = (admission.leave, Arc::clone(&self.holder));
            let leave: Leave = Box::new(move |crashed| {
                Box::pin(async move {
                    let left = leave(crashed).await;
                    holder.release();
                    left
                })
            });
            Ok(Admission { leave, ..admission })
        })
    }
}

fn with_timeout(timeout: Duration) -> CallOptions {
    CallOptions {
        timeout: Some(timeout),
        ..CallOptions::default()
    }
}
