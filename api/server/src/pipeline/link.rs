//! The link between clusters: one gRPC call that only nodes of this mesh may make.
//!
//! It has its own limits, so that busy clients cannot make the active cluster lose its lease.

use http::{HeaderMap, HeaderValue, Response, header, request::Parts as Head};
use http_body_util::{BodyExt as _, Full};
use proto::{
    codes::Code,
    link::{self, Envelope},
};
use raft::env::ConnInfo;
use tokio::time::timeout_at;
use tonic::{Status, body::Body};

use super::{Pipeline, RequestResources, deadlines};
use crate::{Error, limits::connection::Connection, ports::LinkSender, services::grpc, wire::body};

/// Maximum number of calls that one cluster may have in flight at this node.
pub(super) const CALLS_PER_CLUSTER_MAX: usize = 64;

/// Returns true if the request is a call on the link.
pub(super) fn is_link(head: &Head) -> bool {
    head.uri.path() == link::PATH && grpc::is_grpc(head)
}

impl Pipeline {
    pub(super) async fn serve_link(
        &self,
        connection: &Connection,
        transport: &'static str,
        head: &Head,
        resources: &mut RequestResources,
    ) -> Result<Response<Body>, Error> {
        let sender = self.link_sender(&connection.info, transport).ok_or_else(|| {
            let detail = format!(
                "cannot use the link: the connection has no valid certificate of a node of mesh `{}`",
                self.core.mesh()
            );
            Error::new(Code::Unauthenticated, detail).hint("check the name and the expiry of the node's certificate")
        })?;
        connection.mark_authenticated();
        let _permit = self.link_calls.take(sender.cluster.clone()).ok_or_else(|| {
            let detail = format!(
                "cluster `{}` has {CALLS_PER_CLUSTER_MAX} calls in flight",
                sender.cluster
            );
            Error::new(Code::ResourceExhausted, detail)
        })?;
        // Another cluster must not be seeded from a damaged state.
        self.core.check_fit_to_serve()?;
        let deadline = deadlines::for_request(&self.core.config.deadlines, head, None)?;
        let exchange = async {
            let body = body::collect(resources.take_body(link::BODY_BYTES_MAX)).await?;
            let request = Envelope::from_body(&body).ok_or_else(grpc::no_message_error)?;
            let response = self.core.replication.exchange(sender, request, deadline).await;
            response.map_err(|why| Error::new(Code::Unauthenticated, why))
        };
        let envelope = timeout_at(deadline, exchange)
            .await
            .map_err(|_| deadlines::deadline_error())??;
        Ok(response(&envelope))
    }

    /// Identifies the calling node. A node of this cluster must also be a current member.
    pub(super) fn link_sender(&self, conn: &ConnInfo, transport: &'static str) -> Option<LinkSender> {
        let now_s = self.core.clock.wall_ms() / 1000;
        let node = self.core.auth.mesh_node(conn, now_s)?;
        if node.cluster == self.core.cluster {
            self.core.member(conn, now_s)?;
        }
        Some(LinkSender {
            cluster: node.cluster,
            node: node.node,
            identity: conn.identity.clone()?,
            transport,
        })
    }
}

fn response(envelope: &Envelope) -> Response<Body> {
    let trailers = HeaderMap::from_iter([(Status::GRPC_STATUS, HeaderValue::from_static("0"))]);
    let body = Full::new(envelope.to_body()).with_trailers(std::future::ready(Some(Ok(trailers))));
    let mut response = Response::new(Body::new(body));
    let grpc = HeaderValue::from_static("application/grpc");
    response.headers_mut().insert(header::CONTENT_TYPE, grpc);
    response
}
