//! The record of one request, and the names of the ways in which it can end.

use std::{borrow::Cow, error::Error, fmt, time::Duration};

use api_client::{Route, peer::RequestEnd};
use http::{HeaderMap, HeaderValue, StatusCode};
use tokio::time::Instant;

use crate::http::headers;

/// Defines an enum whose variants have stable names.
macro_rules! named {
    ($(#[$doc:meta])* $kind:ident { $($(#[$note:meta])* $variant:ident = $name:literal,)* }) => {
        $(#[$doc])*
        #[derive(Debug, Clone, Copy, PartialEq, Eq)]
        pub enum $kind { $($(#[$note])* $variant,)* }

        impl $kind {
            pub(crate) const ALL: [Self; [$($name),*].len()] = [$(Self::$variant),*];

            pub(crate) fn name(self) -> &'static str {
                [$($name),*][self as usize]
            }
        }
    };
}

named! {
    /// The label `outcome`.
    Disposition {
        Local = "local",
        Forwarded = "forwarded",
        Redirected = "redirected",
        Invalid = "invalid",
        Refused = "refused",
        Failed = "failed",
        Abandoned = "abandoned",
    }
}

named! {
    /// The reason for an error or a wait. `docs/services/agent.md` explains each.
    Cause {
        /// The key has no owner.
        NoOwner = "no_owner",
        /// The peer that got the request does not own its key.
        NotOwner = "not_owner",
        /// The key's owner has no lease.
        NoLease = "no_lease",
        /// The key's shard or process is starting.
        Starting = "starting",
        /// The key's shard is moving.
        Moving = "moving",
        /// The key's process is not running.
        ServiceDown = "service_down",
        /// The key's owner cannot be reached.
        Unreachable = "unreachable",
        /// The key's owner has no room for the request.
        Overloaded = "overloaded",
        /// The connection broke after the request was sent.
        Broken = "broken",
        /// The response did not begin in time.
        Timeout = "timeout",
        /// The service has responded with an error.
        ServiceError = "service_error",
        /// A move or a stop has ended a stream.
        Cut = "cut",
        /// The client has sent an invalid request, has stalled or has left.
        Client = "client",
    }
}

named! {
    /// The thing that a request waits for.
    Stage {
        Upload = "upload",
        Hold = "hold",
        Connect = "connect",
        Peer = "peer",
        Service = "service",
        Stream = "stream",
    }
}

named! {
    /// The sender of a response.
    Source {
        Service = "service",
        Peer = "peer",
        Agent = "agent",
    }
}

impl Cause {
    pub(crate) fn is_failure(self) -> bool {
        !matches!(self, Self::Cut | Self::Client)
    }

    /// Returns the cause that another agent's response names.
    pub(crate) fn read(fields: &HeaderMap) -> Option<Self> {
        let name = fields.get(headers::CAUSE)?;
        Self::ALL.into_iter().find(|cause| name == cause.name())
    }

    /// Adds the sentence that explains this case. It must contain no key.
    pub fn with(self, detail: impl Into<Cow<'static, str>>) -> Fault {
        Fault {
            cause: self,
            detail: detail.into(),
        }
    }
}

/// A cause, and a sentence about it that contains no key or path.
#[derive(Debug, Clone)]
pub struct Fault {
    pub(crate) cause: Cause,
    pub(crate) detail: Cow<'static, str>,
}

impl fmt::Display for Fault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.detail)
    }
}

impl Error for Fault {}

/// The facts about one request. Until it has a response, they describe an abandoned one.
pub(crate) struct Record {
    pub began: Instant,
    pub id: Option<HeaderValue>,
    pub hash: Option<u64>,
    /// True if it is refused, because it has no key that can be read.
    pub lacks_key: bool,
    /// True if it is refused, because its key has no process of its own.
    pub lacks_process: bool,
    pub shard: Option<u32>,
    /// The other peer of its last attempt.
    pub route: Option<Route>,
    pub stage: Stage,
    /// The time before its last attempt.
    pub held: Duration,
    /// The time until its response began or its client left.
    pub waited: Duration,
    pub disposition: Disposition,
    /// `None` if its client has left.
    pub response: Option<(Source, StatusCode)>,
    pub grpc_status: Option<u8>,
    /// The reason why it failed or was held.
    pub fault: Option<Fault>,
    /// Present only with an access log or hot keys.
    pub texts: Option<Box<Texts>>,
}

/// The parts of a record that need allocations.
#[derive(Default)]
pub(crate) struct Texts {
    pub method: String,
    pub path: String,
    pub client: Option<HeaderValue>,
    pub is_from_peer: bool,
    /// `None` if the key is secret.
    pub key: Option<Vec<u8>>,
}

impl Record {
    pub fn new(began: Instant) -> Self {
        Self {
            began,
            id: None,
            hash: None,
            lacks_key: false,
            lacks_process: false,
            shard: None,
            route: None,
            stage: Stage::Hold,
            held: Duration::ZERO,
            waited: Duration::ZERO,
            disposition: Disposition::Abandoned,
            response: None,
            grpc_status: None,
            fault: None,
            texts: None,
        }
    }

    /// Returns the cause of a failure that has arisen at this peer. A response of another peer counts there.
    pub fn own_failure(&self) -> Option<Cause> {
        self.response.filter(|(source, _)| *source != Source::Peer)?;
        Some(self.fault.as_ref()?.cause).filter(|cause| cause.is_failure())
    }

    /// Returns the end of a request that only this process can count. An owner counts each that has reached its service.
    pub(super) fn end_without_service(&self) -> Option<RequestEnd> {
        if self.lacks_key {
            return Some(RequestEnd::Keyless);
        }
        if self.response.is_none() {
            return matches!(self.stage, Stage::Hold | Stage::Connect).then_some(RequestEnd::Abandoned);
        }

        match self.own_failure()? {
            // An owner counts its own refusals.
            Cause::Overloaded => self.route.is_none().then_some(RequestEnd::Overloaded),
            // The owner counts the request when this process stops waiting for it.
            Cause::Timeout => None,
            _ if self.disposition == Disposition::Refused || self.route.is_some() => Some(RequestEnd::Undelivered),
            _ => None,
        }
    }

    /// Returns the shard and the hash of a key whose own process has failed, or has not started in time.
    /// Its request has reached the key's owner.
    pub(super) fn failed_key(&self) -> Option<(u32, u64)> {
        let is_failure = self.lacks_process && self.own_failure()? != Cause::Overloaded;
        self.shard.zip(self.hash).filter(|_| is_failure)
    }

    /// Notes the status in the headers or trailers of a gRPC response.
    pub fn note_grpc_status(&mut self, fields: &HeaderMap, has_message: bool) {
        self.grpc_status = fields
            .get("grpc-status")
            .and_then(|code| code.to_str().ok()?.parse().ok());
        // A watch may end at its deadline by design.
        if headers::is_grpc_failure(fields) && !(has_message && headers::is_grpc_cancellation(fields)) {
            self.note_error(fields);
        }
    }

    /// Notes that a response is a server's error.
    pub fn note_error(&mut self, fields: &HeaderMap) {
        let named = Cause::read(fields).filter(|_| self.disposition == Disposition::Forwarded);
        self.fault.get_or_insert(named.unwrap_or(Cause::ServiceError).with(""));
    }

    pub(super) fn id_text(&self) -> Option<Cow<'_, str>> {
        self.id
            .as_ref()
            .map(|id| String::from_utf8_lossy(&id.as_bytes()[..id.len().min(128)]))
    }

    pub(super) fn hash_text(&self) -> Option<String> {
        self.hash.map(statemachine_rules::range::format_hash)
    }
}
