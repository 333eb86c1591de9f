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
/// The time limit of one attempt at `LeavePeer`. A silent node must leave time for another.
const LEAVE_ATTEMPT_TIMEOUT: Duration = Duration::from_secs(1);

/// The longest reason for a crash that the mesh shows.
const REASON_CHARS_MAX: usize = 200;

/// Calls `LeavePeer`. With a reason, which may be empty, the mesh records a crash instead of a clean stop.
pub(in crate::peer) type Leave = Box<dyn FnOnce(Option<String>) -> BoxFuture<'static, Result<()>> + Send>;

/// Makes a text fit for the audit trail, which refuses long reasons and control characters.
pub(super) fn crash_reason(text: &str) -> String {
    let chars = text.chars().map(|c| if c.is_control() { ' ' } else { c });
    chars.take(REASON_CHARS_MAX).collect()
}

/// The result of a successful join.
pub(in crate::peer) struct Admission {
    pub(in crate::peer) id: String,
    pub(in crate::peer) secret: SecretString,
    /// Authenticates with the peer's own secret.
    pub(in crate::peer) wire: Arc<dyn Wire>,
    /// Has that secret too; `None` if a test plays the mesh.
    pub(in crate::peer) client: Option<Client>,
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
            let service = request.service.clone();
            // Each call gets a new idempotency key, and reads the token file again if the token is refused.
            let client = self.with_role(Role::Peer);
            let response = client
                .call::<methods::JoinPeer>(request, with_timeout(within))
                .await?
                .message;
            let id = response.peer.unwrap_or_default().id;
            // Nodes prefer a bearer token to the connection's client certificate.
            let secret = response.secret.into();
            let client = client.for_joined_peer(&service, &secret)?;
            let wire = Arc::new(ClientWire::new(client.clone()).with_lease(lease));
            let request = LeavePeerRequest {
                id: id.clone(),
                ..LeavePeerRequest::default()
            };
            let leaving = client.clone();
            let leave: Leave = Box::new(move |crash| {
                Box::pin(async move {
                    let request = LeavePeerRequest {
                        crashed: crash.is_some(),
                        reason: crash.unwrap_or_default(),
                        ..request
                    };
                    let options = CallOptions {
                        attempt_timeout: Some(LEAVE_ATTEMPT_TIMEOUT),
                        ..with_timeout(LEAVE_TIMEOUT)
                    };
                    leaving.call::<methods::LeavePeer>(request, options).await.map(drop)
                })
            });
            Ok(Admission {
                id,
                secret,
                wire,
                client: Some(client),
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
            let leave: Leave = Box::new(move |crash| {
                Box::pin(async move {
                    let left = leave(crash).await;
                    holder.release();
                    left
                })
            });
            Ok(Admission { leave, ..admission })
        })
    }
}

pub(super) fn with_timeout(timeout: Duration) -> CallOptions {
    CallOptions {
        timeout: Some(timeout),
        ..CallOptions::default()
    }
}
