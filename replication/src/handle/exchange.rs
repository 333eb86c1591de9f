//! Admits and dispatches the calls of other nodes.

use bytes::Bytes;
use prost::Message;
use raft::{Error, Identity};
use statemachine::ClusterId;
use tokio::time::{Instant, timeout_at};

use super::Handle;
use crate::wire::{Frame, Header, Refusal, Request, Response, fencing, stream};

impl Handle {
    /// Serves one call on the link. `from` is the node that the caller's certificate names.
    pub async fn exchange(&self, from: &Identity, payload: Bytes, deadline: Instant) -> Bytes {
        let body = match self.decode_and_authorize(from, &payload) {
            Ok(request) => timeout_at(deadline, Box::pin(self.dispatch(&from.cluster, request, deadline)))
                .await
                .unwrap_or(Err(Error::DeadlineExceeded { maybe_applied: true }))
                .unwrap_or_else(Response::from),
            Err(refusal) => Response::Refused(refusal),
        };
        let status = || self.ctx.raft.status();
        let body = match body {
            // The leader's state is the newest, and its status shows the refusal.
            Response::Refused(_) if !status().is_leader() => Error::NotLeader {
                leader: status().leader,
            }
            .into(),
            Response::Refused(refusal) => {
                self.stream.record_refusal(&from.cluster, &refusal);
                Response::Refused(refusal)
            }
            body => body,
        };
        let header = self.ctx.header();
        Frame { header, body }.encode()
    }

    fn decode_and_authorize(&self, from: &Identity, payload: &[u8]) -> Result<Request, Refusal> {
        let Frame { header, body } = Frame::<Request>::decode(payload)?;
        let (cluster, found) = (from.cluster.clone(), header.level);
        if header.cluster.as_ref() != Some(&cluster) {
            return Err(Refusal::WrongSender(cluster));
        }
        self.ctx.header().check_same_mesh(&Header {
            mesh: from.mesh.clone(),
            ..header
        })?;
        let view = self.ctx.raft.view();
        let mesh = &view.state().mesh;
        if cluster == *self.ctx.cluster_id() || mesh.mesh().is_none() {
            return Ok(body);
        }
        // A restored cluster has a new name. Each side must still learn that the other one is active.
        let is_probe = matches!(body, Request::Fencing(fencing::Request::Probe(_)));
        let is_exempt = is_probe && header.root == mesh.root_timeline();
        if mesh.cluster(&cluster).is_none() && !is_exempt {
            return Err(Refusal::NoDescriptor(cluster));
        }
        let needed = mesh.feature_level();
        let reads_state = matches!(
            body,
            Request::Stream(stream::Request::Fetch(_) | stream::Request::Seed(_))
        );
        if reads_state && found < needed {
            return Err(Refusal::OlderLevel { cluster, found, needed });
        }
        Ok(body)
    }

    async fn dispatch(&self, from: &ClusterId, request: Request, deadline: Instant) -> Result<Response, Error> {
        if let Some(why) = self.ctx.raft.corruption() {
            return Err(Error::unavailable(why));
        }
        match request {
            Request::Fencing(request) => self
                .failover
                .serve(from, request, deadline)
                .await
                .map(Response::Fencing),
            Request::Stream(request) => self.serve_stream(from, request, deadline).await,
        }
    }

    async fn serve_stream(
        &self,
        from: &ClusterId,
        request: stream::Request,
        deadline: Instant,
    ) -> Result<Response, Error> {
        use stream::{Request::*, Response as Reply};
        let reply = match request {
            Fetch(_) | Seed(_) if from == self.ctx.cluster_id() => {
                return Err(Error::unavailable(format!(
                    "the source also has the cluster id {from}; check `[replication] follow` and the id"
                )));
            }
            Fetch(fetch) => return self.stream.serve_fetch(from, *fetch, deadline).await,
            _ if !self.ctx.raft.status().is_leader() => {
                return Err(Error::NotLeader {
                    leader: self.ctx.raft.status().leader,
                });
            }
            Seed(read) => self.stream.serve_seed(from, read, deadline).await?,
            Summary => Reply::Summary(self.stream.summary()),
            Status => Reply::Status(self.local_status().encode_to_vec().into()),
            Tails(query) => Reply::Tails(self.tails.page(query).await?.encode_to_vec().into()),
        };
        Ok(Response::Stream(reply))
    }
}
