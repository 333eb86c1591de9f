//! Applies the rate limit, the concurrency limit and the scope check to a known caller, and audits refusals.

use http::request::Parts as Head;
use proto::{
    codes::Code,
    methods::{HttpVerb, Method},
};
use tokio::time::Instant;

use super::{
    Pipeline, RequestResources,
    access_log::Exchange,
    authenticate::Caller,
    target::{RequestTarget, RpcForm},
};
use crate::{
    Error,
    auth::{Proof, browser, session},
    limits::permits::Permit,
    rest,
    wire::{body, framing},
};

impl Pipeline {
    /// Takes a permit for the request. A forwarded request was rate limited by the member that received it.
    ///
    /// # Errors
    /// `rate_limited`, which is audited, or `resource_exhausted`.
    pub(super) fn admit(&self, exchange: &Exchange, caller: &Caller, target: &RequestTarget) -> Result<Permit, Error> {
        let subject = &caller.principal.subject;
        let rate_check = match caller.hop.is_some() {
            true => Ok(()),
            false => self.rate_limiter.take(subject, Instant::now()),
        };
        let permit = rate_check.and_then(|()| self.core.permits.request(caller.principal.as_ref().into()));
        permit.inspect_err(|error| {
            if let (RequestTarget::Rpc(method, form), Code::RateLimited) = (target, error.code()) {
                let record = match form {
                    RpcForm::Rest(variables) => record_in_path(method, variables),
                    // Decoding the body is part of the work that the limit refuses.
                    RpcForm::Grpc(_) => String::new(),
                };
                self.core
                    .audit_refusal(exchange.audit_source(), &method.action, record, error);
            }
        })
    }

    /// Audits a request that [`check`] refused. Reads the body of a gRPC request to find the record that it names.
    pub(super) async fn audit_denial(
        &self,
        exchange: &Exchange,
        method: &'static Method,
        form: &RpcForm,
        resources: &mut RequestResources,
        error: &Error,
    ) {
        let record = match form {
            RpcForm::Rest(variables) => record_in_path(method, variables),
            RpcForm::Grpc(_) => self.record_in_body(method, resources).await,
        };
        self.core
            .audit_refusal(exchange.audit_source(), &method.action, record, error);
    }

    /// Returns the record that a gRPC request names, such as `peer/p1`, or an empty string.
    async fn record_in_body(&self, method: &'static Method, resources: &mut RequestResources) -> String {
        let body = resources.take_body(self.core.config.limits.body_bytes_max);
        if rest::record_kind(method).is_none() {
            return String::new();
        }
        let id = match tokio::time::timeout(self.drain_within(), body::collect(body)).await {
            Ok(Ok(framed)) => framing::unframe(framed).and_then(|message| rest::record_id(method, message)),
            _ => None,
        };
        id.map(|id| record_name(method, &id)).unwrap_or_default()
    }
}

/// Checks that the caller holds the method's scope and that the request is not a cross-site forgery.
pub(super) fn check(method: &Method, caller: &Caller, head: &Head) -> Result<(), Error> {
    if !caller.principal.may_call(method) {
        return caller.principal.require(method.scope);
    }
    // The member that received a forwarded request has made the browser checks.
    if caller.hop.is_some() {
        return Ok(());
    }
    let proof = caller.principal.proof;
    if proof == Proof::Session {
        browser::check(proof, head)?;
        if method.http.verb != HttpVerb::Get {
            session::check_csrf(&head.headers)?;
        }
    } else if has_effect(method) {
        browser::check(proof, head)?;
    }
    Ok(())
}

/// Returns true if the method may change anything. This includes non-mutations such as ending sessions or setting a log
/// level.
fn has_effect(method: &Method) -> bool {
    // A backup is a GET that writes to the audit trail.
    method.http.verb != HttpVerb::Get || method.action == "backup.save"
}

/// Returns the record that a REST path names, such as `peer/p1`, or an empty string.
fn record_in_path(method: &'static Method, variables: &[(&'static str, String)]) -> String {
    let variable = |wanted| variables.iter().find(|(name, _)| *name == wanted).map(|(_, text)| text);
    match (variable("id"), variable("namespace"), variable("shard")) {
        (Some(id), _, _) => record_name(method, id),
        (None, Some(namespace), Some(shard)) => record_name(method, &format!("{namespace}/{shard}")),
        (None, _, _) => String::new(),
    }
}

/// Returns `kind/id`, or an empty string if the id is invalid. This keeps arbitrary text out of the audit trail.
fn record_name(method: &'static Method, id: &str) -> String {
    let Some(kind) = rest::record_kind(method) else {
        return String::new();
    };
    let is_valid = match kind {
        "shard" => id.parse::<statemachine::record::ShardId>().is_ok(),
        _ => statemachine::PeerId::new(id).is_ok(),
    };
    if is_valid {
        format!("{kind}/{id}")
    } else {
        String::new()
    }
}
