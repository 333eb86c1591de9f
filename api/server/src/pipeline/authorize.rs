//! Applies the rate limit, the concurrency limit and the scope checks to a known caller, and audits refusals.

use bytes::Bytes;
use http::{HeaderMap, request::Parts as Head};
use proto::{
    codes::Code,
    methods::{HttpVerb, Method},
};
use raft::Consistency;
use statemachine::target_of;
use tokio::time::Instant;

use super::{
    Pipeline, RequestResources,
    access_log::Exchange,
    authenticate::Caller,
    target::{RequestTarget, RpcForm},
};
use crate::{
    Error,
    auth::{
        Proof, browser,
        rights::{Decision, NamedRecord},
        session,
    },
    call::Call,
    limits::{
        connection::Connection,
        permits::{Permit, PermitHolder},
    },
    rest,
    wire::{body, framing, headers},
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
            false => self.core.rate_limiter.take(subject, Instant::now()),
        };
        let permit = rate_check.and_then(|()| self.core.permits.request(caller.principal.as_ref().into()));
        permit.inspect_err(|error| {
            if let (RequestTarget::Rpc(method, form), Code::RateLimited) = (target, error.code()) {
                let record = match form {
                    RpcForm::Rest(variables) => record_in_path(method, variables),
                    // Decoding the body is part of the work that the limit refuses.
                    RpcForm::Grpc(_) | RpcForm::HeartbeatStream => String::new(),
                };
                self.core
                    .audit_refusal(exchange.audit_source(), &method.action, record, error);
            }
        })
    }

    /// Keeps connections free for the peers: two for each, which allows for a rolling deploy, and at most half of all.
    ///
    /// # Errors
    /// `resource_exhausted`, if the caller is a router and all other connections are taken.
    pub(super) fn admit_watcher(&self, connection: &Connection, caller: &Caller) -> Result<(), Error> {
        let principal = caller.principal.as_ref();
        let is_router = caller.hop.is_none() && principal.peer.is_none() && !PermitHolder::from(principal).is_admin;
        let limit = || {
            let all = self.core.config.limits.connections_max;
            if self.core.status.borrow().is_read_only() {
                return all;
            }
            let view = self.core.handle.view();
            let mesh = &view.state().mesh;
            let wanted = (2 * mesh.peer_count()).min(mesh.settings().peers_max);
            all - usize::try_from(wanted).unwrap_or(usize::MAX).min(all / 2)
        };
        if !is_router || self.routers.admit(connection, limit) {
            return Ok(());
        }
        let detail = "cannot open the watch: this node keeps its remaining connections for peers";
        Err(Error::new(Code::ResourceExhausted, detail)
            .with(|problem| problem.retry_after_ms = 1_000)
            .hint("ask another node; if all refuse, add a read-only node or raise `limits.connections_max`"))
    }

    /// Checks that the record that a request names is within the caller's limited scopes. A refusal is audited.
    ///
    /// # Errors
    /// `scope_missing`, or the errors that the service would give for a missing or malformed name.
    pub(super) async fn check_named_record(
        &self,
        call: &Call,
        headers: &HeaderMap,
        message: Bytes,
    ) -> Result<(), Error> {
        let (NamedRecord { kind, field }, is_required) = match Decision::of(call.method) {
            Decision::Confined(named) => (named, true),
            Decision::Filtered(Some(named)) => (named, false),
            Decision::Open | Decision::Filtered(None) => return Ok(()),
            Decision::MeshWide => return call.principal.require(call.method.scope),
        };
        let value = rest::field_of(call.method, Some(message), field);
        let id = value.as_ref().and_then(|value| value.as_str()).unwrap_or_default();
        if id.is_empty() && !is_required {
            return Ok(());
        }
        if id.is_empty() {
            let why = format!("a caller with limited scopes has to name the {}", kind.as_str());
            return Err(Error::invalid(field, why).hint("`mesh auth can-i --list` shows your services and namespaces"));
        }
        statemachine::PeerId::new(id).map_err(|error| Error::invalid(field, error.to_string()))?;
        // The check reads a state that is as current as the one that the service uses.
        let consistency = match call.method.mutation || call.method.leader {
            true => Consistency::Linearizable,
            false => headers::consistency(headers)?,
        };
        let view = self.core.read(consistency, call.deadline).await?;
        let mesh = &view.state().mesh;
        let record = mesh
            .record(kind, id)
            .ok_or_else(|| Error::not_found(kind.as_str(), id))?;
        if call.reach().has(mesh, &record) {
            return Ok(());
        }
        let error = call.principal.outside_error(call.method, &record);
        Err(self.core.deny(call, target_of(kind, id), error))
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
            RpcForm::HeartbeatStream => String::new(),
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

/// Checks that the caller holds the method's scope, at least with a limit, and that the request is not a cross-site forgery.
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
