//! The request context that the pipeline passes to services and watches.

use std::sync::Arc;

use proto::methods::Method;
use raft::env::IdentityStatus;
use tokio::time::Instant;

use crate::{
    Error,
    auth::{Principal, rights::Reach},
};

/// The context of an RPC as a service receives it, in the request's extensions.
#[derive(Clone)]
pub(crate) struct Call {
    /// The id used in logs, traces and the audit trail.
    pub(crate) request_id: String,
    /// The authenticated caller.
    pub(crate) principal: Arc<Principal>,
    /// The trust status of the connection's client certificate, if it has one.
    pub(crate) certificate_trust: Option<IdentityStatus>,
    /// `h3`, `h2` or `h1`, as the caller's own connection negotiated it.
    pub(crate) transport: &'static str,
    /// The time at which the caller stops waiting.
    pub(crate) deadline: Instant,
    /// The time at which the request came in.
    pub(crate) received_at: Instant,
    /// This node's wall clock when the request came in, ms since 1970.
    pub(crate) received_wall_ms: u64,
    /// The RPC.
    pub(crate) method: &'static Method,
    /// For a failover: the caller's secret credential, which the cluster that takes over checks.
    pub(crate) credential: Option<Vec<u8>>,
}

/// Sender and identity of a request, as the audit trail records them.
#[derive(Clone, Copy)]
pub(crate) struct AuditSource<'a> {
    pub(crate) actor: &'a str,
    pub(crate) request_id: &'a str,
    pub(crate) transport: &'static str,
}

impl Call {
    pub(crate) fn audit_source(&self) -> AuditSource<'_> {
        AuditSource {
            actor: &self.principal.subject,
            request_id: &self.request_id,
            transport: self.transport,
        }
    }

    /// Returns the records that the call may show or change.
    pub(crate) fn reach(&self) -> Reach {
        self.principal.reach(self.method)
    }

    /// Returns the context of a request.
    ///
    /// # Errors
    /// The request did not pass through the pipeline, which is a bug.
    pub(crate) fn of<T>(request: &tonic::Request<T>) -> Result<Arc<Self>, tonic::Status> {
        let found = request.extensions().get::<Arc<Self>>().cloned();
        found.ok_or_else(|| Error::internal("the request has no call context").into_status(""))
    }
}
