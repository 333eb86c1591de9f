//! Logs and counts every request, including reads and rejections. Successful routine calls are logged at debug level,
//! because a large fleet's heartbeats would flood the log.

use std::{net::SocketAddr, sync::Arc};

use proto::{
    codes::Code,
    methods::{Method, ResponseForm},
};
use tokio::time::Instant;

use crate::{
    auth::Principal,
    call::AuditSource,
    error::CODE,
    telemetry::{
        metrics::{Metrics, RequestLabels},
        trace,
    },
};

/// The API that the caller uses.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ApiKind {
    Grpc,
    Rest,
}

impl ApiKind {
    pub(super) const fn as_str(self) -> &'static str {
        match self {
            Self::Grpc => "grpc",
            Self::Rest => "rest",
        }
    }
}

/// The access log entry of a request. The stages of the pipeline fill it in.
pub(super) struct Exchange {
    pub(super) started: Instant,
    pub(super) api: ApiKind,
    pub(super) request_id: String,
    pub(super) transport: &'static str,
    pub(super) address: SocketAddr,
    pub(super) method: Option<&'static Method>,
    /// The action label of a request that reached no method: `livez`, `health`.
    pub(super) fallback_action: &'static str,
    pub(super) principal: Option<Arc<Principal>>,
    pub(super) forwarded: bool,
    /// True if the caller may stream its heartbeats. That needs a peer secret, which each heartbeat checks again.
    pub(super) may_stream: bool,
    /// True for a call between clusters, which is logged and counted only if it is refused.
    pub(super) is_link: bool,
    /// The trace span; disabled if tracing is off.
    pub(super) span: tracing::Span,
}

impl Exchange {
    pub(super) fn audit_source(&self) -> AuditSource<'_> {
        AuditSource {
            actor: self.principal.as_ref().map_or("", |principal| &principal.subject),
            request_id: &self.request_id,
            transport: self.transport,
        }
    }

    /// Returns true if the response is an open watch.
    pub(super) fn is_open_watch<B>(&self, response: &http::Response<B>) -> bool {
        self.method.is_some_and(|method| method.form == ResponseForm::Events) && !response.headers().contains_key(CODE)
    }

    /// Logs and counts the response.
    pub(super) fn finish<B>(&self, response: &http::Response<B>, metrics: &Metrics) {
        let latency = self.started.elapsed();
        let name = response.headers().get(CODE).and_then(|code| code.to_str().ok());
        let code = match name {
            Some(name) => Code::of(name).as_str(),
            None if response.status().is_client_error() || response.status().is_server_error() => "refused",
            None => "ok",
        };
        if self.is_link && code == "ok" {
            return;
        }
        let action = self
            .method
            .map_or(self.fallback_action, |method| method.action.as_str());
        let labels = RequestLabels {
            action,
            api: self.api.as_str(),
            transport: self.transport,
            code,
        };
        metrics.record_request(labels, latency);
        trace::record_outcome(&self.span, action, code, response.status().is_server_error());
        // `tracing` needs the level at compile time.
        macro_rules! line {
            ($level:expr) => {
                tracing::event!(
                    target: "meshkit::access",
                    $level,
                    request_id = %self.request_id,
                    action,
                    principal = self.principal.as_ref().map_or("", |principal| &principal.subject),
                    proof = self.principal.as_ref().map_or("", |principal| principal.proof.as_str()),
                    scope = self.method.map_or("", |method| method.scope.as_str()),
                    api = self.api.as_str(),
                    transport = self.transport,
                    address = %self.address,
                    forwarded = self.forwarded,
                    status = response.status().as_u16(),
                    code = name.unwrap_or("ok"),
                    latency_us = u64::try_from(latency.as_micros()).unwrap_or(u64::MAX),
                )
            };
        }
        match self.method.is_some_and(|method| method.routine) && code == "ok" {
            true => line!(tracing::Level::DEBUG),
            false => line!(tracing::Level::INFO),
        }
    }
}
