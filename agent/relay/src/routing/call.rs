//! A request on its way, and the reasons why it may get no response.

use std::time::Duration;

use h2::Reason;
use http::{Extensions, Method, Response, StatusCode, Version, request::Parts};
use http_body::Body as _;
use hyper::upgrade::OnUpgrade;
use tokio::time::{Instant, timeout_at};

use super::RequestRules;
use crate::{
    custody::{Label, SLOW, WorkKind},
    http::{
        client::SendError,
        framing, headers,
        replay::{Attempt, Upload},
        reply::Body,
    },
    report::{Cause, Fault, Stage},
    rule::is_overridden,
};

/// A request without the headers of its connection, and without any that a client may have forged.
pub(crate) struct Call {
    pub head: Parts,
    /// The server's own data, for a handler in this process.
    pub extensions: Extensions,
    pub upload: Upload,
    pub shape: Shape,
    /// Blank until the key is known.
    pub label: Label,
    /// True if a reader may serve it, and if it is safe to repeat.
    pub is_read: bool,
    /// True if it was held for long. Such requests arrive together, and would make their shard look hot.
    pub is_backlog: bool,
    /// True if a handler has sent it, and waits for it.
    pub is_nested: bool,
}

/// The properties of a request that decide if it may be cut or cancelled.
#[derive(Clone, Copy)]
pub(crate) struct Shape {
    pub is_grpc: bool,
    /// True if a rule names it as a stream.
    pub is_stream: bool,
    is_get: bool,
    pub response_timeout: Duration,
}

impl Shape {
    /// Returns the protocol toward the service and toward peers.
    pub fn version(self) -> Version {
        if self.is_grpc {
            Version::HTTP_2
        } else {
            Version::HTTP_11
        }
    }

    /// Returns the stage of a request that was sent to `server`. A client that leaves a stream has not given up.
    pub fn stage_at(self, server: Stage) -> Stage {
        if self.is_stream { Stage::Stream } else { server }
    }

    /// Limits the time from a request's last data to the start of its response. A gRPC call has its own deadline, or is a watch.
    pub async fn within_timeout<T>(
        self,
        upload: &Upload,
        mut outcome: impl Future<Output = Result<T, Failure>> + Unpin,
    ) -> Result<T, Failure> {
        if self.is_grpc {
            return outcome.await;
        }
        let mut since = Instant::now();
        loop {
            if let Ok(outcome) = timeout_at(since + self.response_timeout, &mut outcome).await {
                return outcome;
            }
            since = upload.sent_at().filter(|sent| *sent > since).ok_or(Failure::TimedOut)?;
        }
    }

    /// Classifies the request by the start of its response.
    pub fn kind_of(self, response: &Response<Body>) -> WorkKind {
        match response.body().size_hint().exact() {
            _ if self.is_stream => WorkKind::NamedStream,
            None if self.is_get && headers::is_event_stream(response.headers()) => WorkKind::Stream,
            None if self.is_get || self.is_grpc => WorkKind::PossibleStream,
            Some(_) | None => WorkKind::Request,
        }
    }

    /// Returns the time from the client's departure to the cancellation. A cancellation hides the end of the service's work.
    pub fn patience(self, kind: WorkKind) -> Duration {
        if self.is_stream || kind == WorkKind::Stream {
            Duration::ZERO
        } else if self.is_get || self.is_grpc {
            // It may be a long poll or a watch, which only a cancellation ends.
            SLOW
        } else {
            self.response_timeout
        }
    }
}

/// The reason why a request gets no response from a service.
pub(crate) enum Failure {
    Invalid(String),
    /// Only the agent itself may call its path.
    ReservedPath,
    /// It was forwarded to an agent that does not own its key.
    NotOwner(Fault),
    /// It is another peer's question whether this one lives.
    Probe,
    /// The service works on too many requests already.
    Overloaded,
    /// Its key gets no process now.
    NoProcess(StatusCode, Fault),
    /// It has not reached a service.
    Refused(Fault),
    /// It may have had an effect.
    Broken(Fault),
    /// The service has reset the gRPC call.
    Reset(Reason),
    TimedOut,
}

impl Failure {
    /// Converts an error. `unsent` is the cause if the server took no connection.
    pub fn of(error: SendError, unsent: Cause) -> Self {
        match error {
            SendError::NotSent(why) => Self::Refused(unsent.with(why)),
            SendError::Broken(why) => Self::Broken(Cause::Broken.with(why)),
            SendError::Reset(reason) => Self::Reset(reason),
        }
    }
}

pub(crate) type Outcome = Result<Response<Body>, Failure>;

impl Call {
    pub fn of(
        mut head: Parts,
        upload: Upload,
        rules: &RequestRules,
        response_timeout: Duration,
    ) -> Result<Self, Failure> {
        if head.method == Method::CONNECT {
            return Err(Failure::Invalid("the agent opens no tunnels".to_owned()));
        }
        framing::settle_request(&mut head.headers).map_err(Failure::Invalid)?;
        let [is_backlog, is_nested] =
            [headers::BACKLOG, headers::NESTED].map(|name| head.headers.keys().any(|key| *key == name));
        headers::remove_hop_by_hop(&mut head.headers);
        headers::remove_own(&mut head.headers);
        headers::add_http1_headers(&mut head);
        let (method, path) = (&head.method, head.uri.path());
        Ok(Self {
            is_read: rules.names_read(method, path, &head.headers) && !is_overridden(&head),
            shape: Shape {
                is_grpc: headers::is_grpc(&head.headers),
                is_stream: rules.names_stream(method, path, &head.headers) && !is_overridden(&head),
                is_get: head.method == Method::GET,
                response_timeout,
            },
            label: Label::BLANK,
            extensions: std::mem::take(&mut head.extensions),
            is_backlog,
            is_nested,
            upload,
            head,
        })
    }

    /// Returns the head and the body for one attempt.
    pub fn attempt(&self) -> Result<(Parts, Attempt), Failure> {
        let body = self.upload.attempt();
        let body = body.ok_or_else(|| {
            Failure::Refused(Cause::Broken.with("the body broke off, or is too large to be sent again"))
        })?;
        let mut head = self.head.clone();
        head.version = self.shape.version();
        Ok((head, body))
    }

    /// Returns the client's connection to come, if the request asks for a WebSocket.
    pub fn upgrade(&self) -> Option<OnUpgrade> {
        let upgrade = self.extensions.get::<OnUpgrade>();
        upgrade.filter(|_| headers::is_websocket(&self.head.headers)).cloned()
    }
}
