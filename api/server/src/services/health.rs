//! `grpc.health.v1`. Serving means that there is a leader and this node has a state to serve. It needs no credential
//! and reveals nothing else.

use std::{pin::Pin, sync::Arc, time::Duration};

use futures::{Stream, StreamExt as _, stream};
use proto::codes::Code;
use tonic::{Request, Response, Status};
use tonic_health::pb::{
    HealthCheckRequest, HealthCheckResponse, health_check_response::ServingStatus, health_server::Health,
};

use super::Api;
use crate::{Error, core::Core};

/// Time between two checks of a watch. Readiness also changes without an event, such as when a leader is cut off.
const POLL_INTERVAL: Duration = Duration::from_millis(500);

fn serving_status(core: &Core) -> ServingStatus {
    if core.unready_reason().is_none() {
        ServingStatus::Serving
    } else {
        ServingStatus::NotServing
    }
}

/// Returns true if the service exists. All services share one health status.
fn is_known_service(service: &str) -> bool {
    service.is_empty() || crate::services::grpc::service_names().contains(&service)
}

#[tonic::async_trait]
impl Health for Api {
    async fn check(&self, request: Request<HealthCheckRequest>) -> Result<Response<HealthCheckResponse>, Status> {
        if !is_known_service(&request.get_ref().service) {
            return Err(Status::not_found("there is no such service"));
        }
        Ok(Response::new(HealthCheckResponse {
            status: serving_status(&self.core).into(),
        }))
    }

    type WatchStream = Pin<Box<dyn Stream<Item = Result<HealthCheckResponse, Status>> + Send>>;

    async fn watch(&self, request: Request<HealthCheckRequest>) -> Result<Response<Self::WatchStream>, Status> {
        let known = is_known_service(&request.get_ref().service);
        let core = Arc::clone(&self.core);
        let changes = stream::unfold((core, None), move |(core, sent)| async move {
            let status = next_status(&core, known, sent).await?;
            Some((Ok(HealthCheckResponse { status: status.into() }), (core, Some(status))))
        });
        let end = stream::once(async {
            let error = Error::new(Code::Unavailable, "this node is stopping").hint("try another node");
            Err(error.into_status(""))
        });
        Ok(Response::new(Box::pin(changes.chain(end))))
    }
}

/// Waits for a status other than `sent`. Returns `None` once the node is stopping and its last status was sent.
async fn next_status(core: &Core, is_known: bool, sent: Option<ServingStatus>) -> Option<ServingStatus> {
    loop {
        let is_stopping = core.stop.is_cancelled();
        let status = match is_known {
            true => serving_status(core),
            false => ServingStatus::ServiceUnknown,
        };
        if sent != Some(status) {
            return Some(status);
        }
        if is_stopping {
            return None;
        }
        core.stop.run_until_cancelled(tokio::time::sleep(POLL_INTERVAL)).await;
    }
}
