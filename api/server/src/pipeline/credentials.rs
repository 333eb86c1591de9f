//! The call with which a leader collects this node's credentials, and `meshkit-node certs renew-all` renews its
//! certificate.
//!
//! Only a client certificate authenticates it, and it needs no quorum. So it works after everything else has expired.

use http::{Method, Response, request::Parts as Head};
use http_body_util::Full;
use proto::codes::Code;
use tokio::time::timeout_at;
use tonic::body::Body;

use super::{Pipeline, RequestResources, deadlines};
use crate::{
    Error,
    limits::connection::Connection,
    ports::{CREDENTIALS_PATH, CREDENTIALS_REQUEST_BYTES_MAX, CredentialsCaller},
    wire::body,
};

/// Returns true if the request is this call.
pub(super) fn is_call(head: &Head) -> bool {
    head.uri.path() == CREDENTIALS_PATH && head.method == Method::POST
}

impl Pipeline {
    pub(super) async fn serve_credentials(
        &self,
        connection: &Connection,
        transport: &'static str,
        head: &Head,
        resources: &mut RequestResources,
    ) -> Result<Response<Body>, Error> {
        let now_s = self.core.clock.wall_ms() / 1000;
        let caller = if self.core.auth.is_renewer(&connection.info, now_s) {
            CredentialsCaller::Renewer(connection.info.peer)
        } else if self.link_sender(&connection.info, transport).is_some() {
            CredentialsCaller::Node
        } else {
            let detail = "cannot list the credentials: the connection has no valid certificate of a node or a renewer";
            return Err(Error::new(Code::Unauthenticated, detail));
        };
        connection.mark_authenticated();

        let credentials = self.core.facts.credentials();
        let credentials = credentials.ok_or_else(|| Error::new(Code::NotFound, "this node has no certificate"))?;
        let permit = self.link_calls.take(self.core.cluster.clone());
        let _permit = permit.ok_or_else(|| Error::new(Code::ResourceExhausted, "too many calls are in flight"))?;

        let deadline = deadlines::for_request(&self.core.config.deadlines, head, None)?;
        let exchange = async {
            let request = body::collect(resources.take_body(CREDENTIALS_REQUEST_BYTES_MAX)).await?;
            let response = credentials.exchange(caller, request).await;
            response.map_err(|why| Error::new(Code::InvalidArgument, why))
        };
        let response = timeout_at(deadline, exchange)
            .await
            .map_err(|_| deadlines::deadline_error())??;
        Ok(Response::new(Body::new(Full::new(response))))
    }
}
