//! Finds the cause of a request's error, and writes its response.

use api_client::{Route, peer::Lease};
use http::{HeaderValue, Response, StatusCode};
use proto::v1::shard::Status;

use super::{Failure, Outcome, Relay, hop, running::Owner};
use crate::{
    http::{
        headers,
        reply::{self, Body},
    },
    report::{Cause, Disposition, Fault, Record, Source, Stage},
};

pub(super) const OVERLOADED: &str = "the service has too many requests at once: add instances, or raise --max-requests";

impl Owner {
    /// Returns the reason why this peer serves no key at all.
    pub fn outage(&self) -> Option<Fault> {
        let peer = self.member.id();
        if let Some(why) = self.ending.get() {
            return Some(Cause::ServiceDown.with(format!("the service of peer {peer} {why}")));
        }
        match self.member.serving().lease() {
            Lease::Lost { age, cause } if self.custody.is_exclusive => {
                Some(Cause::NoLease.with(format!("peer {peer} lost its lease {}s ago: {cause}", age.as_secs())))
            }
            Lease::Pending => Some(Cause::NoLease.with(format!("the mesh has not yet given peer {peer} a lease"))),
            Lease::Ended => Some(Cause::NoOwner.with(format!("peer {peer} has left, and the key has no new owner"))),
            Lease::Held { .. } | Lease::Lost { .. } => None,
        }
    }
}

impl Relay {
    /// Returns the reason why this peer neither serves nor forwards a request.
    pub(super) fn explain_refusal(&self, key: &[u8], route: &Route) -> Fault {
        let (peer, shard) = (route.peer(), route.shard());
        let Some(own) = self.owner_named(peer) else {
            return Cause::NotOwner.with(format!(
                "the shard maps differ: the receiver's gives shard {shard} to peer {peer}"
            ));
        };
        let located = self.router.map().locate(&own.custody.namespace, key);
        own.outage()
            .unwrap_or_else(|| match located.is_ok_and(|one| one.cell().status == Status::Moving) {
                true => Cause::Moving.with(format!("peer {peer} has not finished handing shard {shard} over")),
                false => Cause::Starting.with(format!("peer {peer} has not finished starting shard {shard}")),
            })
    }

    /// Records that this peer owns a request's key but admits no request. Returns the reason.
    pub(super) fn note_pause(&self, record: &mut Record, key: Option<&[u8]>) -> Fault {
        let why = match self.owner.iter().any(|own| own.custody.is_starting(record.hash)) {
            true => Cause::Starting.with("the key's process is still starting"),
            false => Cause::Moving.with("a move waits for the service to finish its requests, or to restart"),
        };
        record.shard = key.and_then(|key| Some(self.router.owner(key).ok()?.shard()));
        (record.stage, record.route, record.fault) = (Stage::Hold, None, Some(why.clone()));
        why
    }

    /// Returns the response for an outcome, and writes both into the record.
    pub(super) fn respond(&self, outcome: Outcome, record: &mut Record, is_grpc: bool) -> Response<Body> {
        let response = match outcome {
            Ok(response) => {
                let (disposition, source) = match record.route {
                    Some(_) => (Disposition::Forwarded, Source::Peer),
                    None => (Disposition::Local, Source::Service),
                };
                (record.disposition, record.response, record.fault) =
                    (disposition, Some((source, response.status())), None);
                if response.status().is_server_error() {
                    record.note_error(response.headers());
                }
                response
            }
            Err(failure) => self.report(failure, record, is_grpc),
        };
        if is_grpc {
            record.note_grpc_status(response.headers(), false);
        }
        response
    }

    fn report(&self, failure: Failure, record: &mut Record, is_grpc: bool) -> Response<Body> {
        let refused = (Disposition::Refused, StatusCode::SERVICE_UNAVAILABLE);
        let broken = (Disposition::Failed, StatusCode::BAD_GATEWAY);
        let ((disposition, status), fault) = match &failure {
            Failure::Probe => return hop::refusal(None),
            Failure::Invalid(why) => (
                (Disposition::Invalid, StatusCode::BAD_REQUEST),
                Cause::Client.with(why.clone()),
            ),
            Failure::ReservedPath => (
                (Disposition::Invalid, StatusCode::FORBIDDEN),
                Cause::Client.with("the path is reserved for the agent's hooks"),
            ),
            Failure::NotOwner(fault) => (
                (Disposition::Redirected, StatusCode::MISDIRECTED_REQUEST),
                fault.clone(),
            ),
            Failure::Refused(fault) => (refused, self.add_map_age(fault.clone())),
            Failure::Overloaded => (refused, Cause::Overloaded.with(OVERLOADED)),
            Failure::NoProcess(status, fault) if status.is_client_error() => {
                ((Disposition::Invalid, *status), fault.clone())
            }
            Failure::NoProcess(_, fault) => (refused, fault.clone()),
            Failure::Broken(fault) => (broken, fault.clone()),
            Failure::Reset(reason) => (
                broken,
                Cause::Broken.with(format!("the service has reset the call: {reason}")),
            ),
            Failure::TimedOut => {
                let server = record
                    .route
                    .as_ref()
                    .map_or("the service".to_owned(), |to| format!("peer {}", to.peer()));
                let detail = format!("{server} has not responded within {:?}", self.settings.response_timeout);
                (
                    (Disposition::Failed, StatusCode::GATEWAY_TIMEOUT),
                    Cause::Timeout.with(detail),
                )
            }
        };
        record.lacks_process = matches!(failure, Failure::NoProcess(..));
        let mut response = match failure {
            Failure::NotOwner(_) => hop::refusal(Some(&fault.detail)),
            Failure::Reset(reason) => reply::reset(reason, &fault.detail),
            _ => reply::error(status, &fault.detail, is_grpc),
        };
        let (fields, is_overloaded) = (response.headers_mut(), matches!(failure, Failure::Overloaded));
        fields.insert(headers::CAUSE, HeaderValue::from_static(fault.cause.name()));
        fields.extend(record.id.clone().map(|id| (headers::REQUEST_ID, id)));
        if is_overloaded {
            headers::set(fields, headers::REFUSED, "overloaded");
        }
        let source = if is_overloaded && record.route.is_some() {
            Source::Peer
        } else {
            Source::Agent
        };
        (record.disposition, record.response, record.fault) = (disposition, Some((source, status)), Some(fault));
        response
    }

    /// Adds that the mesh is away, if that may be why a route is wrong.
    fn add_map_age(&self, fault: Fault) -> Fault {
        if !matches!(fault.cause, Cause::NoOwner | Cause::NotOwner | Cause::Unreachable) || !self.router.believed() {
            return fault;
        }
        let age = self.router.standing().age.as_secs();
        fault.cause.with(format!(
            "{fault}; the control plane has not confirmed the shard map for {age}s"
        ))
    }
}
