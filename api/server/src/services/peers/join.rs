//! `JoinService`

mod endpoint;
mod unsaved;

use std::time::Duration;

use proto::{
    codes::Code,
    methods::Scope,
    v1::{self, join_service_server::JoinService},
};
use statemachine::{
    Command, JoinPeer, JoinPeerWithLease, JoinPeerWithRanges, JoinPeerWithRules, LeavePeer, MeshState, PeerId, Record,
    ReportCrash, ServiceId,
    presence::{ReplicatedHealth, Terms},
    record::{PeerRules, PeerSpec, WEIGHT_DEFAULT},
};
use tokio::time::Instant;
use tonic::{Request, Response, Status};

use super::peer_id;
use crate::{
    Error,
    auth::peer_secret::PeerSecret,
    call::Call,
    mutate::MutationContext,
    services::{
        Api,
        auth::forbid_caching,
        namespaces::{namespace_id, request_rules, service_id},
        presence::rollback::revision_of_mark,
    },
    wire::convert,
};

#[tonic::async_trait]
impl JoinService for Api {
    async fn join_peer(&self, request: Request<v1::JoinPeerRequest>) -> Result<Response<v1::JoinPeerResponse>, Status> {
        self.serve_mutation(request, |context, message| self.join(context, message))
            .await
    }

    async fn leave_peer(&self, request: Request<v1::LeavePeerRequest>) -> Result<Response<v1::Peer>, Status> {
        let call = Call::of(&request)?;
        let command = |message: v1::LeavePeerRequest| {
            let id = self.core.calling_peer(&call, &message.id)?;
            let Some(secret_hash) = call.principal.secret_hash else {
                return Err(self.core.deny_without_secret(&call, &id));
            };
            let keep_for_ms = match milliseconds("keepFor", message.keep_for)? {
                Some(1..) if !message.crashed => return Err(Error::invalid("keepFor", "applies only with `crashed`")),
                given => given.unwrap_or_default(),
            };
            let leave = LeavePeer { id, secret_hash };
            Ok(match message.crashed {
                true => ReportCrash { leave, keep_for_ms }.into(),
                false => leave.into(),
            })
        };
        self.core.mutate(request, command).await
    }

    async fn report_unsaved(&self, request: Request<v1::ReportUnsavedRequest>) -> Result<Response<v1::Peer>, Status> {
        let call = Call::of(&request)?;
        let command = |message: v1::ReportUnsavedRequest| Ok(self.unsaved_command(&call, &message)?.into());
        self.core.mutate(request, command).await
    }
}

impl Api {
    async fn join(
        &self,
        context: MutationContext,
        message: v1::JoinPeerRequest,
    ) -> Result<Response<v1::JoinPeerResponse>, Error> {
        let service = service_id(&message.service)?;
        self.check_service(&context.call, &service)?;

        let result = self.admit_peer(&context, service.clone(), message).await;
        if let Err(error) = &result
            && !context.is_dry_run()
        {
            self.note_refused_join(&context.call, &service, error);
        }
        result
    }

    /// Makes a refusal known to the status. The failures of the mesh itself have other findings.
    fn note_refused_join(&self, call: &Call, service: &ServiceId, error: &Error) {
        let is_failure = matches!(
            error.code(),
            Code::NotLeader | Code::NotActive | Code::Unavailable | Code::DeadlineExceeded | Code::Internal
        );
        if is_failure || !self.core.handle.view().state().mesh.has_service(service) {
            return;
        }

        if self.core.is_leader() {
            self.incidents.note_refusal(service, error, self.core.clock.wall_ms());
        } else {
            self.core
                .report_refused_process(call.audit_source(), &call.method.action, service, error);
        }
    }

    async fn admit_peer(
        &self,
        context: &MutationContext,
        service: ServiceId,
        mut message: v1::JoinPeerRequest,
    ) -> Result<Response<v1::JoinPeerResponse>, Error> {
        let call = &context.call;
        let nonce = nonce(&message.nonce)?;
        let lease_ms = milliseconds("lease", message.lease)?;
        let (accepts_ranges, mark) = (message.accepts_ranges, std::mem::take(&mut message.history_mark));
        let requests = peer_rules(&message)?;
        let (id, spec) = self.name_and_spec(&service, &nonce, message)?;
        if self.core.is_leader() && !context.is_dry_run() {
            self.count_join(call, &service)?;
            self.check_joiner_history(call, &service, &id, &mark).await?;
        }
        let lease_ms = lease_ms.or_else(|| join_lease_ms(&self.core.handle.view().state().mesh, &service));
        let secret = PeerSecret::derive(self.core.mesh(), id.clone(), &nonce);
        let join = JoinPeer {
            expired_since_ms: self.expired_since_ms(&id),
            id,
            service,
            spec,
            secret_hash: secret.hash(),
            credential_issued_s: call.principal.issued_s,
        };
        let command: Command = match (requests, lease_ms) {
            (Some(requests), _) => JoinPeerWithRules {
                join,
                lease_ms,
                accepts_ranges,
                requests,
                last_heartbeat: revision_of_mark(&mark),
            }
            .into(),
            _ if accepts_ranges => JoinPeerWithRanges { join, lease_ms }.into(),
            (_, Some(lease_ms)) => JoinPeerWithLease { join, lease_ms }.into(),
            (_, None) => join.into(),
        };
        let result = self.core.execute(context, command).await?;
        let Record::Peer(peer) = &result.record else {
            return Err(Error::internal("a join returned a record that is not a peer"));
        };
        if peer
            .joined
            .as_ref()
            .is_none_or(|joined| joined.secret_hash != Some(secret.hash()))
        {
            let detail = "cannot return the secret again: the first request with this key had no nonce";
            return Err(Error::new(Code::IdempotencyKeyReused, detail)
                .hint("send a `nonce` to make retries safe; the name is free again when its lease has expired"));
        }
        let response = v1::JoinPeerResponse {
            peer: Some(convert::peer(peer)),
            secret: if context.is_dry_run() {
                String::new()
            } else {
                secret.token()
            },
        };
        Ok(forbid_caching(self.core.respond(call, result, response)))
    }

    /// Refuses the credential of another service. The pipeline has already refused callers without `mesh.join`.
    fn check_service(&self, call: &Call, service: &ServiceId) -> Result<(), Error> {
        match &call.principal.service {
            Some(own) if own != service && !call.principal.has_scope(Scope::Admin) => {
                let held = format!("the credential is for service `{own}`, not `{service}`");
                let error = Error::scope_missing(Scope::Join, &held).hint(format!(
                    "use that service's credential: `meshkit-node certs token --service {service}`"
                ));
                Err(self.core.deny(call, format!("service/{service}"), error))
            }
            Some(_) | None => Ok(()),
        }
    }

    fn name_and_spec(
        &self,
        service: &ServiceId,
        nonce: &[u8],
        message: v1::JoinPeerRequest,
    ) -> Result<(PeerId, PeerSpec), Error> {
        let spec = PeerSpec {
            cluster: self.core.cluster.clone(),
            role: String::new(),
            region: message.region,
            zone: message.zone,
            endpoints: message.endpoints,
            labels: message.labels.into(),
            metadata: Default::default(),
            weight: if message.weight == 0 {
                WEIGHT_DEFAULT
            } else {
                message.weight
            },
        };
        let Some(first) = spec.endpoints.first() else {
            return Err(Error::invalid("endpoints", "at least one host:port is needed"));
        };
        // Apply checks it too, but the name is derived from it, and an oversized one must not reach the log.
        spec.check(self.core.handle.view().state().mesh.feature_level())?;
        for given in &spec.endpoints {
            endpoint::check_connectable(given)?;
        }
        let id = match message.id.as_str() {
            "" => {
                let (name, view) = (endpoint::derive_name(service, first, None)?, self.core.handle.view());
                let holder = view.state().mesh.peer(&name).and_then(|holder| holder.service());
                // Another service cannot guess the name that the nonce gives.
                match holder.is_some_and(|holder| holder != service) {
                    true => endpoint::derive_name(service, first, Some(nonce))?,
                    false => name,
                }
            }
            given => peer_id(given)?,
        };
        Ok((id, spec))
    }

    /// Enforces `join.per_minute`. Attempts that apply rejects count too, because each writes an audit record.
    fn count_join(&self, call: &Call, service: &ServiceId) -> Result<(), Error> {
        let limit = self.core.handle.view().state().mesh.settings().join_per_minute;
        let limit = u32::try_from(limit).unwrap_or(u32::MAX).max(1);
        let interval = Duration::from_secs(60) / limit;
        let taken = self.joins.try_take(service.as_str(), interval, limit, Instant::now());
        taken.map_err(|wait| {
            let detail = format!("cannot join: service `{service}` is over its limit of {limit} joins per minute");
            let error = Error::new(Code::RateLimited, detail)
                .hint("retry after `retryAfterMs`; look for a crash loop, or raise the setting `join.per_minute`")
                .with(|problem| {
                    problem.limit = format!("{limit} a minute");
                    problem.retry_after_ms = u32::try_from(wait.as_millis() + 1).unwrap_or(u32::MAX);
                });
            self.core.deny(call, format!("service/{service}"), error)
        })
    }

    /// If the lease of the name's current holder has expired, returns the time of its last health transition.
    fn expired_since_ms(&self, id: &PeerId) -> Option<u64> {
        let now_ms = self.core.handle.mesh_time_ms().ok()?;
        let view = self.core.handle.view();
        let peer = view.state().mesh.peer(id)?;
        let is_expired = self.core.presence.lease_expired(id, ReplicatedHealth::of(peer), now_ms);
        is_expired.then_some(peer.health_since_ms)
    }
}

/// Returns `join.lease`, if it limits the lease of a process that asks for none. Declared leases take its place.
fn join_lease_ms(mesh: &MeshState, service: &ServiceId) -> Option<u64> {
    let lease_ms = mesh.settings().join_lease_ms;
    let mut namespaces = mesh.namespaces_of_service(service.as_str());
    let applies = lease_ms < Terms::lease_max_ms() && namespaces.any(|namespace| namespace.lease_ms().is_none());
    applies.then_some(lease_ms)
}

/// Returns the request rules that a join reports, if it has any.
fn peer_rules(message: &v1::JoinPeerRequest) -> Result<Option<PeerRules>, Error> {
    let rules = message.requests.as_ref().map(request_rules).transpose()?;
    let Some(rules) = rules.filter(|rules| !rules.is_empty()) else {
        return Ok(None);
    };
    let namespace = namespace_id("requestsNamespace", &message.requests_namespace)?;
    Ok(Some(PeerRules { namespace, rules }))
}

fn milliseconds(field: &str, given: Option<prost_types::Duration>) -> Result<Option<u64>, Error> {
    let valid = |given| u64::try_from(convert::checked_duration(given)?.as_millis()).ok();
    let invalid = || Error::invalid(field, "must be a duration such as 3s");
    given.map(|given| valid(given).ok_or_else(invalid)).transpose()
}

/// Returns the caller's nonce, or a random one if it sent none.
fn nonce(given: &[u8]) -> Result<[u8; 32], Error> {
    if given.is_empty() {
        let mut nonce = [0; 32];
        aws_lc_rs::rand::fill(&mut nonce).map_err(|_| Error::internal("cannot generate random bytes"))?;
        return Ok(nonce);
    }
    // An unfilled buffer would give two processes the same secret, and so the same shards.
    let nonce = given.try_into().ok().filter(|nonce: &[u8; 32]| *nonce != [0; 32]);
    nonce.ok_or_else(|| Error::invalid("nonce", "must be 32 random bytes, or empty"))
}
