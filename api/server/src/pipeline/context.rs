//! The context that routing, forwarding and dispatch share for one RPC.

use std::sync::Arc;

use http::request::Parts as Head;
use proto::methods::Method;
use tokio::time::Instant;

use super::{access_log::Exchange, authenticate::Caller};
use crate::{auth::carried, call::Call, core::routing::is_failover};

/// An authorized RPC request, without its body.
pub(super) struct RequestContext<'a> {
    pub(super) exchange: &'a Exchange,
    pub(super) caller: Caller,
    pub(super) method: &'static Method,
    pub(super) head: Head,
    /// The time at which the caller stops waiting.
    pub(super) deadline: Instant,
}

impl RequestContext<'_> {
    /// Returns the part of the context that services and watches receive.
    pub(super) fn call(&self, received_wall_ms: u64) -> Arc<Call> {
        Arc::new(Call {
            request_id: self.exchange.request_id.clone(),
            principal: Arc::clone(&self.caller.principal),
            certificate_trust: self.caller.identity.as_ref().map(|identity| identity.status.clone()),
            transport: self.exchange.transport,
            deadline: self.deadline,
            received_at: self.exchange.started,
            received_wall_ms,
            method: self.method,
            credential: is_failover(self.method).then(|| self.credential()).flatten(),
        })
    }

    fn credential(&self) -> Option<Vec<u8>> {
        let mut headers = self.head.headers.clone();
        self.caller.attach_certificate(&mut headers);
        carried::credential(self.caller.principal.proof, &headers)
    }
}
