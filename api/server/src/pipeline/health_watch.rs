//! `grpc.health.v1.Health/Watch` without a credential. A gRPC client with health checks keeps one open per connection.

use std::sync::Arc;

use http::{Request, Response, header, request::Parts as Head};
use http_body_util::BodyExt as _;
use tokio::time::{Instant, timeout_at};
use tonic::body::Body;

use super::{
    Pipeline, RequestResources,
    access_log::Exchange,
    builtin::{ANONYMOUS_BYTES_MAX, ANONYMOUS_WITHIN},
    deadlines,
};
use crate::{
    Error,
    limits::{connection::Connection, permits::QuotaPermit},
    services::grpc::ServiceId,
    wire::body::DeadlineBody,
};

pub(super) const PATH: &str = "/grpc.health.v1.Health/Watch";

impl Pipeline {
    /// Returns true if the connection may hold a health watch. A valid credential releases it from the anonymous quotas.
    ///
    /// # Errors
    /// The credential is refused, and there is no room for an anonymous watch.
    pub(super) async fn admit_health_watch(
        &self,
        exchange: &mut Exchange,
        connection: &Connection,
        head: &mut Head,
    ) -> Result<bool, Error> {
        let has_credential = connection.info.identity.is_some()
            || head.headers.contains_key(header::AUTHORIZATION)
            || head.headers.contains_key(header::COOKIE);
        if !has_credential {
            return Ok(self.anonymous_watchers.admit(connection));
        }
        match self.authenticate_or_audit(exchange, connection, head).await {
            Ok(caller) => {
                exchange.principal = Some(Arc::clone(&caller.principal));
                connection.mark_authenticated();
                Ok(true)
            }
            Err(_) if self.anonymous_watchers.admit(connection) => Ok(true),
            Err(error) => Err(error),
        }
    }

    /// Opens a health watch, which holds `permit` until it ends.
    pub(super) async fn open_health_watch(
        &self,
        permit: QuotaPermit<()>,
        head: Head,
        resources: &mut RequestResources,
    ) -> Result<Response<Body>, Error> {
        let ends = deadlines::stream_end(&head)?;
        let request = Request::from_parts(head, resources.take_body(ANONYMOUS_BYTES_MAX));
        let response = self.services.call(ServiceId::Health, request);
        let response = timeout_at(Instant::now() + ANONYMOUS_WITHIN, response).await;
        let response = response.map_err(|_| deadlines::deadline_error())?;
        resources.is_open_stream = true;
        Ok(response.map(|body| {
            // The service ends the stream at `stop` by itself, after it has sent `NOT_SERVING`.
            let body = DeadlineBody::new(body, ends, self.core.aborted.clone());
            Body::new(body.map_frame(move |frame| {
                let _held = &permit;
                frame
            }))
        }))
    }
}
