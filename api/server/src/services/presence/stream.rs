//! `HeartbeatService`: many heartbeats of a joined peer in one call.
//!
//! The first heartbeat passes the whole pipeline. If a later one fails, the stream ends without an error. The peer then
//! repeats it in a new call, so every refusal is still made, logged and audited in one place.

use std::{sync::Arc, time::Duration};

use futures::{
    StreamExt as _, future,
    stream::{self, BoxStream},
};
use proto::v1::{self, heartbeat_service_server::HeartbeatService};
use tokio::time::{Instant, sleep};
use tonic::{Request, Response, Status, Streaming};

use super::{Api, ServiceRequest};
use crate::{Error, call::Call, core::Core, telemetry::metrics::RequestLabels, wire::headers};

const LIFETIME_MAX: Duration = Duration::from_secs(300);

type Responses = BoxStream<'static, Result<v1::HeartbeatResponse, Status>>;

/// Serves streams, which outlive the call of the service.
pub(crate) struct HeartbeatStreams(pub(crate) Arc<Api>);

#[tonic::async_trait]
impl HeartbeatService for HeartbeatStreams {
    type StreamHeartbeatsStream = Responses;

    async fn stream_heartbeats(
        &self,
        request: Request<Streaming<v1::HeartbeatRequest>>,
    ) -> Result<Response<Responses>, Status> {
        let (metadata, extensions, mut later) = request.into_parts();
        let first = later.message().await?;
        let first = first.ok_or_else(|| Status::invalid_argument("the stream has no heartbeat"))?;
        let first = Request::from_parts(metadata, extensions, first);
        self.0.serve_rpc(first, |rpc| self.open(rpc, later)).await
    }
}

impl HeartbeatStreams {
    async fn open(
        &self,
        rpc: ServiceRequest<v1::HeartbeatRequest>,
        requests: Streaming<v1::HeartbeatRequest>,
    ) -> Result<Response<Responses>, Error> {
        let (api, core) = (&self.0, &self.0.core);
        headers::reject_dry_run(&rpc.headers)?;
        let announced = Announced::of(core);
        let response = api.beat(&rpc.call, rpc.message).await?;
        let revision = statemachine::Revision(response.view_revision);
        let first = stream::once(future::ok(response));
        let Some(permit) = core.permits.heartbeat_stream(&rpc.call.principal.subject) else {
            return Ok(api.respond_at(revision, first.boxed()));
        };
        let stopping = sleep(lifetime(rpc.call.received_wall_ms));
        let stopping = core.stop.clone().run_until_cancelled_owned(stopping);
        let requests = Box::pin(requests.take_until(stopping));
        let open = OpenStream {
            api: Arc::clone(api),
            call: Call::clone(&rpc.call),
            announced,
        };
        let later = stream::unfold(
            (open, requests, permit),
            |(mut open, mut requests, permit)| async move {
                let request = requests.next().await?.ok()?;
                // Boxed, so that an idle stream does not hold its memory.
                let response = Box::pin(open.beat(request)).await?;
                Some((Ok(response), (open, requests, permit)))
            },
        );
        Ok(api.respond_at(revision, first.chain(later).boxed()))
    }
}

/// Returns a stream's lifetime. It varies, because all streams begin together after an election.
fn lifetime(opened_wall_ms: u64) -> Duration {
    LIFETIME_MAX - Duration::from_secs(opened_wall_ms % (LIFETIME_MAX.as_secs() / 2))
}

/// The values that a stream has sent in its headers, which it cannot update.
struct Announced {
    routing_version: Option<u64>,
    spread_ms: i64,
}

impl Announced {
    fn of(core: &Core) -> Self {
        Self {
            routing_version: core.routing().map(|table| table.version),
            spread_ms: core.spread_ms(),
        }
    }

    /// Returns true if the peer needs new headers. A growing mesh would renew all streams too often for each step of the spread.
    fn is_outdated(&self, core: &Core) -> bool {
        let now = Self::of(core);
        now.routing_version != self.routing_version || now.spread_ms > self.spread_ms + self.spread_ms / 4
    }
}

struct OpenStream {
    api: Arc<Api>,
    /// The opening call, with the times of the latest heartbeat.
    call: Call,
    announced: Announced,
}

impl OpenStream {
    /// Serves a later heartbeat. Returns `None` if it needs a new call.
    async fn beat(&mut self, request: v1::HeartbeatRequest) -> Option<v1::HeartbeatResponse> {
        let (core, call, now) = (&self.api.core, &mut self.call, Instant::now());
        (call.deadline, call.received_at) = (now + (call.deadline - call.received_at), now);
        core.check_not_revoked(&call.principal).ok()?;
        core.rate_limiter.take(&call.principal.subject, now).ok()?;
        core.check_fit_to_serve().ok()?;
        if core.is_standby() || self.announced.is_outdated(core) {
            return None;
        }
        let response = self.api.beat(call, request).await.ok()?;
        let labels = RequestLabels {
            action: call.method.action.as_str(),
            api: "grpc",
            transport: call.transport,
            code: "ok",
        };
        core.metrics.record_request(labels, now.elapsed());
        Some(response)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn streams_of_one_second_end_over_minutes() {
        let mut lifetimes: Vec<_> = (5_000..6_000).map(|wall_ms| lifetime(wall_ms).as_secs()).collect();
        lifetimes.sort_unstable();
        lifetimes.dedup();
        assert_eq!(lifetimes, Vec::from_iter(151..=300));
    }
}
