//! The counts of requests in a heartbeat, and `ReportRequests` for those of a proxy.

use proto::v1;
use statemachine::{presence::RequestCounts, requests::Rules};
use tonic::Response;

use crate::{
    Error,
    services::{
        Api, ServiceRequest,
        namespaces::{namespace_id, require_namespace},
    },
    wire::headers,
};

pub(super) fn parse(counts: v1::RequestCounts) -> RequestCounts {
    RequestCounts {
        ended: counts.ended,
        failed: counts.failed,
        server_errors: counts.server_errors,
        abandoned: counts.abandoned,
        undelivered: counts.undelivered,
        overloaded: counts.overloaded,
        keyless: counts.keyless,
        latency_p99_us: counts.latency_p99_us,
    }
}

impl Api {
    pub(super) async fn record_proxy_requests(
        &self,
        rpc: ServiceRequest<v1::ReportRequestsRequest>,
    ) -> Result<Response<v1::ReportRequestsResponse>, Error> {
        headers::reject_dry_run(&rpc.headers)?;
        let id = namespace_id("id", &rpc.message.id)?;
        // A finding may show the rules, so they must be valid ones.
        let rules = Rules::new(&rpc.message.keys, &[], &[]).map_err(|why| Error::invalid("keys", why))?;

        let view = self.core.handle.confirm_active(rpc.call.deadline).await??;
        let namespace = require_namespace(&view.state().mesh, &id)?;
        self.core.check_namespace_access(&rpc.call, namespace)?;

        if let Some(counts) = rpc.message.requests {
            let wall_ms = self.core.clock.wall_ms();
            let presence = &self.core.presence;
            presence.record_proxy_requests(namespace.service_name(), parse(counts), rules.keys, wall_ms);
        }
        Ok(self.respond_at(view.position().revision, v1::ReportRequestsResponse {}))
    }
}
