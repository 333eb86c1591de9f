//! `JoinService`

mod endpoint;

use std::time::Duration;

use proto::{
    codes::Code,
    methods::Scope,
    v1::{self, join_service_server::JoinService},
};
use statemachine::{
    Command, JoinPeer, JoinPeerWithLease, JoinPeerWithRanges, LeavePeer, PeerId, Record, Rejection, ReportCrash,
    ServiceId,
    presence::{ReplicatedHealth, Terms},
    record::{PeerSpec, WEIGHT_DEFAULT},
};
use tokio::time::Instant;
use tonic::{Request, Response, Status};

use super::peer_id;
use crate::{
    Error,
    auth::peer_secret::PeerSecret,
    call::Call,
    mutate::MutationContext,
    services::{Api, auth::forbid_caching},
    wire::convert,
};

/// The feature level that introduced joining.
pub(crate) const JOIN_LEVEL: u32 = 3;
/// The feature level that introduced a process's own lease, the wait for its successor, and elastic namespaces.
const RECOVERY_LEVEL: u32 = 4;

pub(in crate::services) fn service_id(text: &str) -> Result<ServiceId, Error> {
    ServiceId::new(text).map_err(|error| Error::invalid("service", error.to_string()))
}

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
            let level = self.core.handle.view().state().mesh.feature_level();
            Ok(match message.crashed && level >= RECOVERY_LEVEL {
                true => ReportCrash { leave, keep_for_ms }.into(),
                false => leave.into(),
            })
        };
        self.core.mutate(request, command).await
    }
}

impl Api {
    async fn join(
        &self,
        context: MutationContext,
        mut message: v1::JoinPeerRequest,
    ) -> Result<Response<v1::JoinPeerResponse>, Error> {
        let call = &context.call;
        let service = service_id(&message.service)?;
        self.check_service(call, &service)?;
        let nonce = nonce(&message.nonce)?;
        let lease_ms = milliseconds("lease", message.lease)?;
        let (accepts_ranges, mark) = (message.accepts_ranges, std::mem::take(&mut message.history_mark));
        let (id, spec) = self.name_and_spec(&service, &nonce, message)?;
        let current = self.feature_level(call, JOIN_LEVEL).await?;
        if current < JOIN_LEVEL {
            return Err(Rejection::FeatureLevelTooLow {
                needed: JOIN_LEVEL,
                current,
            }
            .into());
        }
        if self.core.is_leader() && !context.is_dry_run() {
            self.count_join(call, &service)?;
            self.check_joiner_history(call, &service, &id, &mark).await?;
        }
        let secret = PeerSecret::derive(self.core.mesh(), id.clone(), &nonce);
        let join = JoinPeer {
            expired_since_ms: self.expired_since_ms(&id),
            id,
            service,
            spec,
            secret_hash: secret.hash(),
            credential_issued_s: call.principal.issued_s,
        };
        let usual_ms = self.core.handle.view().state().mesh.settings().join_lease_ms;
        let lease_ms = lease_ms.or((usual_ms < Terms::lease_max_ms()).then_some(usual_ms));
        let command: Command = match lease_ms {
            _ if current < RECOVERY_LEVEL => join.into(),
            _ if accepts_ranges => JoinPeerWithRanges { join, lease_ms }.into(),
            Some(lease_ms) => JoinPeerWithLease { join, lease_ms }.into(),
            None => join.into(),
        };
        let result = self.core.execute(&context, command).await?;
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
