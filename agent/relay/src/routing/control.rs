//! An operator's requests to list, restart or stop the processes of keys, as `mesh keys` sends them.
//!
//! Such a request is a [probe](super::hop) with the header `Mesh-Permit`. So it has no path that a service could use
//! too, and a peer that does not know it refuses it like any probe.
//!
//! The mesh has checked the operator's rights, and has signed the permit for one action at one peer. Nothing but that
//! signature is believed: the listener is open to all clients.

mod caller;
mod permit;

use std::{sync::Arc, time::SystemTime};

use api_client::shards::key_hash;
use base64::{Engine as _, engine::general_purpose::URL_SAFE_NO_PAD};
use futures::future::BoxFuture;
use http::{HeaderValue, Method, Response, StatusCode, header::CONTENT_TYPE, request::Parts};
use http_body::Frame;
use prost::Message as _;
use proto::v1::{KeyList, KeyPermit, key_permit::Action};
use statemachine_rules::range::parse_hash;
use tokio::sync::Semaphore;

pub use self::caller::{CallError, Caller, Done};
use self::permit::UsedPermits;
use super::{Relay, hop};
use crate::http::{
    headers,
    reply::{Body, text},
};

/// Maximum number of lists that are made at once. Each reads `/proc` for all keys.
const LISTS_MAX: usize = 8;

/// The processes of an agent's keys, as an operator handles them.
pub trait KeyProcesses: Send + Sync {
    /// Lists the keys that have a process, and those whose process has failed lately.
    fn list(&self) -> BoxFuture<'_, KeyList>;

    /// Stops a key's process in order. Resolves to false if it had none.
    fn stop(&self, key: Target) -> BoxFuture<'_, bool>;

    /// Gives a key a new process, and waits until that is healthy. An error is a sentence for the operator.
    fn restart(&self, key: Target) -> BoxFuture<'_, Result<(), String>>;
}

/// The key of a restart or a stop.
pub struct Target {
    /// The hash, which the permit names.
    pub hash: u64,
    /// Absent if the operator knows only the hash.
    pub bytes: Option<Vec<u8>>,
}

/// The state behind an agent's control requests.
pub(super) struct Controller {
    keys: Box<dyn KeyProcesses>,
    used: UsedPermits,
    lists: Semaphore,
}

/// The headers of a request that may be an operator's.
pub(super) struct ControlRequest {
    permit: HeaderValue,
    key: Option<HeaderValue>,
}

impl ControlRequest {
    /// The box keeps the future of all other requests small.
    pub fn of(head: &Parts) -> Option<Box<Self>> {
        if head.method != Method::OPTIONS {
            return None;
        }
        Some(Box::new(Self {
            permit: head.headers.get(headers::PERMIT)?.clone(),
            key: head.headers.get(headers::KEY).cloned(),
        }))
    }

    /// Returns `None` if the request has another key than its permit.
    fn target(&self, permit: &KeyPermit) -> Option<Target> {
        let hash = parse_hash(&permit.key_hash)?;
        let Some(key) = &self.key else {
            return Some(Target { hash, bytes: None });
        };

        let bytes = URL_SAFE_NO_PAD.decode(key.as_bytes()).ok()?;
        (key_hash(&bytes) == hash).then_some(Target {
            hash,
            bytes: Some(bytes),
        })
    }
}

impl Relay {
    /// Lets operators list, restart and stop the processes of this peer's keys.
    pub fn with_key_processes(self, keys: impl KeyProcesses + 'static) -> Self {
        let controller = Controller {
            keys: Box::new(keys),
            used: UsedPermits::default(),
            lists: Semaphore::new(LISTS_MAX),
        };
        Self {
            control: Some(Arc::new(controller)),
            ..self
        }
    }

    /// Responds to a probe that has a permit.
    pub(super) async fn obey(&self, request: ControlRequest) -> Response<Body> {
        let (Some(owner), Some(controller)) = (&self.owner, &self.control) else {
            return hop::refusal(None);
        };

        let (public_key, now) = (self.followed.proofs.permit_key(), SystemTime::now());
        let mut response = match permit::verify(request.permit.as_bytes(), &public_key, owner.member.id(), now) {
            Ok(permit) if permit.action() == Action::List => controller.list().await,
            Ok(permit) => controller.carry_out(&permit, &request, now).await,
            Err(refusal) => text(StatusCode::FORBIDDEN, &refusal.to_string()),
        };

        // By this header, the caller tells the agent's response from another program's.
        let fields = response.headers_mut();
        fields.insert(headers::PERMIT, HeaderValue::from_static("read"));
        response
    }
}

impl Controller {
    async fn list(&self) -> Response<Body> {
        let Ok(_turn) = self.lists.try_acquire() else {
            return text(StatusCode::SERVICE_UNAVAILABLE, "it is busy with other lists");
        };
        let encoded = self.keys.list().await.encode_to_vec();

        let mut response = Response::new(Body::default());
        response.body_mut().arrived.push_back(Ok(Frame::data(encoded.into())));
        let fields = response.headers_mut();
        fields.insert(CONTENT_TYPE, HeaderValue::from_static("application/x-protobuf"));
        response
    }

    async fn carry_out(
        self: &Arc<Self>,
        permit: &KeyPermit,
        request: &ControlRequest,
        now: SystemTime,
    ) -> Response<Body> {
        let Some(target) = request.target(permit) else {
            return text(StatusCode::FORBIDDEN, "the permit is for another key");
        };
        if let Err(refusal) = self.used.spend(permit, now) {
            return text(StatusCode::FORBIDDEN, &refusal.to_string());
        }

        let action = permit.action();
        tracing::info!(
            action = action.as_str_name(),
            key_hash = permit.key_hash,
            revision = permit.revision,
            "an operator has sent an order for a key"
        );

        // A restart must not end after its stop because the operator has hung up.
        let controller = Arc::clone(self);
        let order = tokio::spawn(async move {
            match action {
                Action::Stop => match controller.keys.stop(target).await {
                    true => text(StatusCode::OK, "stopped"),
                    false => text(StatusCode::NOT_FOUND, "the key has no process"),
                },
                Action::Restart => match controller.keys.restart(target).await {
                    Ok(()) => text(StatusCode::OK, "restarted"),
                    Err(why) => text(StatusCode::CONFLICT, &why),
                },
                Action::List | Action::Unspecified => text(StatusCode::FORBIDDEN, "the permit's action is unknown"),
            }
        });
        let panicked = |_| {
            text(
                StatusCode::INTERNAL_SERVER_ERROR,
                "the order has failed: read the agent's log",
            )
        };
        order.await.unwrap_or_else(panicked)
    }
}
