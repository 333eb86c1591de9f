//! Hands an authorized RPC to the leader, a watch or a local service. REST is transcoded to gRPC on the way.

use std::{sync::Arc, time::Duration};

use bytes::Bytes;
use http::{Request, Response};
use proto::{
    codes::Code,
    methods::{Method, ResponseForm},
};
use tokio::time::{Instant, timeout_at};
use tonic::body::Body;

use super::{
    Pipeline, RequestResources,
    context::RequestContext,
    deadlines, regions,
    route::{Route, is_unprocessed},
};
use crate::{
    Error,
    call::Call,
    rest,
    services::grpc::{self, ServiceId},
    watch::{self, WatchRequest, Wire},
    wire::{
        body::{self, DeadlineBody, RequestBody},
        framing,
        headers::IDEMPOTENCY_KEY,
    },
};

/// Time after the deadline at which a service call is cancelled, if the service has not returned by itself.
const GRACE: Duration = Duration::from_millis(100);

impl Pipeline {
    pub(super) async fn dispatch_grpc(
        &self,
        context: RequestContext<'_>,
        service: ServiceId,
        resources: &mut RequestResources,
    ) -> Result<Response<Body>, Error> {
        let RequestContext { method, deadline, .. } = context;
        let mut body = resources.take_body(self.core.config.limits.body_bytes_max);
        let mut named = None;
        if regions::may_name_cluster(method) {
            let bytes = collect(body, deadline).await?;
            named = framing::unframe(bytes.clone()).and_then(|message| regions::named_cluster(method, &message));
            body = RequestBody::memory(bytes);
        }
        match self.route(&context, named).await? {
            Route::Local => {}
            route @ (Route::Forward | Route::LeadOrForward | Route::Cluster(_)) => {
                let body = collect(body, deadline).await?;
                if matches!(route, Route::LeadOrForward) {
                    let request = Request::from_parts(context.head.clone(), RequestBody::memory(body.clone()));
                    if let Some(response) = self.try_locally(&context, service, request).await? {
                        return Ok(response);
                    }
                }
                let response = self.forward_along(&route, &context, body.clone()).await;
                let repeatable = || rest::is_repeatable(method, &context.head.headers, framing::unframe(body));
                return response.map_err(|error| with_retry_advice(method, repeatable, error));
            }
            Route::ForwardDryRun => {
                let bytes = collect(body, deadline).await?;
                if rest::is_dry_run(method, &context.head.headers, framing::unframe(bytes.clone())) {
                    return self.forward_dry_run(&context, bytes).await;
                }
                body = RequestBody::memory(bytes);
            }
            Route::PreferLeader => {
                let bytes = collect(body, deadline).await?;
                if let Some(response) = self.try_leader(&context, bytes.clone()).await {
                    return Ok(response);
                }
                body = RequestBody::memory(bytes);
            }
        }
        let call = context.call(self.core.clock.wall_ms());
        let stream_deadline = deadlines::for_stream(&context.head, method)?;
        if let Some(stream_deadline) = stream_deadline.filter(|_| method.form == ResponseForm::Events) {
            let message = framing::unframe(collect(body, deadline).await?).ok_or_else(grpc::no_message_error)?;
            return self
                .open_watch(&context, call, &message, Wire::Grpc, stream_deadline)
                .await;
        }
        let request = Request::from_parts(context.head, body);
        let response = self.call_service(service, call, request).await?;
        Ok(match stream_deadline {
            Some(stream_deadline) => {
                response.map(|body| Body::new(DeadlineBody::new(body, stream_deadline, self.core.stop.clone())))
            }
            None => response,
        })
    }

    pub(super) async fn dispatch_heartbeat_stream(
        &self,
        context: RequestContext<'_>,
        resources: &mut RequestResources,
    ) -> Result<Response<Body>, Error> {
        if !context.exchange.may_stream || !matches!(self.route(&context, None).await?, Route::Local) {
            let detail = "cannot stream heartbeats: that needs a peer secret and HTTP/2, and is not forwarded";
            return Err(Error::new(Code::InvalidArgument, detail).hint("call `PresenceService.Heartbeat`"));
        }
        let call = context.call(self.core.clock.wall_ms());
        // The service limits the size of each message.
        let request = Request::from_parts(context.head, resources.take_body(usize::MAX));
        let response = self.call_service(ServiceId::Heartbeats, call, request).await?;
        (resources.permit, resources.is_open_stream) = (None, true);
        Ok(response)
    }

    pub(super) async fn dispatch_rest(
        &self,
        context: RequestContext<'_>,
        variables: &[(&'static str, String)],
        resources: &mut RequestResources,
    ) -> Result<Response<Body>, Error> {
        let (method, head) = (context.method, &context.head);
        rest::check_content_type(method, head)?;
        if method.form == ResponseForm::Events {
            rest::check_accepts_events(head)?;
        }
        let body = resources.take_body(self.core.config.limits.body_bytes_max);
        let body = collect(body, context.deadline).await?;
        let message = || rest::request_message(method, variables, head.uri.query(), &body).ok();
        let named = regions::may_name_cluster(method).then(message).flatten();
        let named = named.and_then(|message| regions::named_cluster(method, &message));
        match self.route(&context, named).await? {
            Route::Local => {}
            route @ (Route::Forward | Route::LeadOrForward | Route::Cluster(_)) => {
                if matches!(route, Route::LeadOrForward) {
                    let message = rest::request_message(method, variables, head.uri.query(), &body)?;
                    let request = rest::grpc_request(method, head.clone(), &message)?;
                    let service = ServiceId::of(&method.path).ok_or_else(grpc::unimplemented)?;
                    if let Some(response) = self.try_locally(&context, service, request).await? {
                        return rest::to_http_response(method, response, &rest::ResponseOptions::of(head)).await;
                    }
                }
                let response = self.forward_along(&route, &context, body.clone()).await;
                let repeatable = || rest::is_repeatable(method, &head.headers, message().map(Bytes::from));
                return response.map_err(|error| with_retry_advice(method, repeatable, error));
            }
            Route::ForwardDryRun => {
                let message = rest::request_message(method, variables, head.uri.query(), &body)?;
                if rest::is_dry_run(method, &head.headers, Some(message.into())) {
                    return self.forward_dry_run(&context, body).await;
                }
            }
            Route::PreferLeader => {
                if let Some(response) = self.try_leader(&context, body.clone()).await {
                    return Ok(response);
                }
            }
        }
        let message = rest::request_message(method, variables, head.uri.query(), &body)?;
        let options = rest::ResponseOptions::of(head);
        let call = context.call(self.core.clock.wall_ms());
        let stream_deadline = deadlines::for_stream(head, method)?;
        if let Some(stream_deadline) = stream_deadline.filter(|_| method.form == ResponseForm::Events) {
            return self
                .open_watch(&context, call, &message, Wire::Sse, stream_deadline)
                .await;
        }
        let request = rest::grpc_request(method, context.head, &message)?;
        let service = ServiceId::of(&method.path).ok_or_else(grpc::unimplemented)?;
        let response = self.call_service(service, call, request).await?;
        match stream_deadline {
            Some(stream_deadline) => rest::download(method, response, stream_deadline, self.core.stop.clone()),
            None => rest::to_http_response(method, response, &options).await,
        }
    }

    /// Calls a service as the leader. Returns `None` if the request was not processed and can be forwarded.
    async fn try_locally(
        &self,
        context: &RequestContext<'_>,
        service: ServiceId,
        request: Request<RequestBody>,
    ) -> Result<Option<Response<Body>>, Error> {
        let call = context.call(self.core.clock.wall_ms());
        let response = self.call_service(service, call, request).await?;
        Ok(Some(response).filter(|response| !is_unprocessed(response)))
    }

    async fn forward_along(
        &self,
        route: &Route,
        context: &RequestContext<'_>,
        body: Bytes,
    ) -> Result<Response<Body>, Error> {
        if let Route::Cluster(id) = route {
            return self.forward_to_cluster(id, context, body).await;
        }
        self.forward(context, body).await
    }

    async fn forward_dry_run(&self, context: &RequestContext<'_>, body: Bytes) -> Result<Response<Body>, Error> {
        let response = self.forward(context, body).await;
        response.map_err(|error| with_retry_advice(context.method, || true, error))
    }

    async fn open_watch(
        &self,
        context: &RequestContext<'_>,
        call: Arc<Call>,
        message: &[u8],
        wire: Wire,
        stream_deadline: Instant,
    ) -> Result<Response<Body>, Error> {
        let request = WatchRequest {
            call,
            address: context.exchange.address,
            headers: &context.head.headers,
            message,
            wire,
            deadline: stream_deadline,
        };
        timeout_at(context.deadline, watch::open(&self.core, &self.watches, request))
            .await
            .map_err(|_| deadlines::deadline_error())?
    }

    async fn call_service(
        &self,
        service: ServiceId,
        call: Arc<Call>,
        mut request: Request<RequestBody>,
    ) -> Result<Response<Body>, Error> {
        if call.principal.is_limited_for(call.method) {
            let (head, body) = request.into_parts();
            let body = collect(body, call.deadline).await?;
            let message = framing::unframe(body.clone()).ok_or_else(grpc::no_message_error)?;
            self.check_named_record(&call, &head.headers, message).await?;
            request = Request::from_parts(head, RequestBody::memory(body));
        }
        request.extensions_mut().insert(Arc::clone(&call));
        let has_key = request.headers().contains_key(IDEMPOTENCY_KEY);
        let Ok(response) = timeout_at(call.deadline + GRACE, self.services.call(service, request)).await else {
            let error = Error::uncertain(
                Code::DeadlineExceeded,
                "the request did not complete before its deadline",
            );
            return Err(with_retry_advice(call.method, || has_key, error));
        };
        Ok(grpc::convert_tonic_errors(response, &call.request_id))
    }
}

async fn collect(body: RequestBody, deadline: Instant) -> Result<Bytes, Error> {
    timeout_at(deadline, body::collect(body))
        .await
        .map_err(|_| deadlines::deadline_error())?
}

/// If a mutation may have been applied, adds to its error whether a retry is safe.
fn with_retry_advice(method: &Method, repeatable: impl FnOnce() -> bool, error: Error) -> Error {
    match method.mutation && error.is_uncertain() {
        true => error.with_retry_advice(repeatable()),
        false => error,
    }
}
