//! A request on its way, and the reasons why it may get no response.

use std::time::Duration;

use http::{
    Extensions, Method, Request, Response, Version,
    header::{CONTENT_LENGTH, TRANSFER_ENCODING},
    request::Parts,
};
use hyper::upgrade::OnUpgrade;

use crate::{
    http::{
        client::SendError,
        headers,
        replay::{Attempt, Upload},
        reply::Body,
    },
    reads::ReadRule,
};

/// The time for which a stream goes on after its shard began to stop. A short response without a length ends in it.
pub(super) const STREAM_GRACE: Duration = Duration::from_secs(1);

/// A request without the headers of its connection, and without any that a client may have forged.
pub(crate) struct Call {
    pub head: Parts,
    /// The server's own data, for a handler in this process.
    pub extensions: Extensions,
    pub upload: Upload,
    pub is_grpc: bool,
    /// True if a reader may serve it, and if it is safe to repeat.
    pub is_read: bool,
}

/// The reason why a request gets no response from a service.
pub(crate) enum Failure {
    Invalid(String),
    /// It was forwarded to this agent, which does not own its key.
    NotOwner,
    /// It has not reached a service.
    Refused(String),
    /// It may have had an effect.
    Broken(String),
    TimedOut,
}

impl From<SendError> for Failure {
    fn from(error: SendError) -> Self {
        match error {
            SendError::NotSent(why) => Self::Refused(why),
            SendError::Broken(why) => Self::Broken(why),
        }
    }
}

pub(crate) type Outcome = Result<Response<Body>, Failure>;

impl Call {
    pub fn of(request: Request<Upload>, reads: &[ReadRule]) -> Result<Self, Failure> {
        let (mut head, upload) = request.into_parts();
        if head.method == Method::CONNECT {
            return Err(Failure::Invalid("the agent opens no tunnels".to_owned()));
        }
        if head.headers.contains_key(TRANSFER_ENCODING) && head.headers.contains_key(CONTENT_LENGTH) {
            return Err(Failure::Invalid("the request states its length in two ways".to_owned()));
        }
        headers::remove_hop_by_hop(&mut head.headers);
        headers::remove_own(&mut head.headers);
        headers::add_http1_headers(&mut head);
        let is_grpc = headers::is_grpc(&head.headers);
        Ok(Self {
            extensions: std::mem::take(&mut head.extensions),
            is_read: reads
                .iter()
                .any(|rule| rule.matches(&head.method, head.uri.path(), &head.headers)),
            upload,
            head,
            is_grpc,
        })
    }

    /// Returns the head and the body for one attempt.
    pub fn attempt(&self) -> Result<(Parts, Attempt), Failure> {
        let body = self.upload.attempt();
        let body = body.ok_or_else(|| Failure::Refused("the body is too large to be sent again".to_owned()))?;
        let mut head = self.head.clone();
        head.version = if self.is_grpc {
            Version::HTTP_2
        } else {
            Version::HTTP_11
        };
        Ok((head, body))
    }

    /// Returns the time that the request has once its shard stops. Only a gRPC stream that is still open has a short one.
    pub fn grace(&self) -> impl Fn() -> Option<Duration> + use<> {
        let stream = self.is_grpc.then(|| self.upload.clone());
        move || stream.as_ref().is_some_and(Upload::is_open).then_some(STREAM_GRACE)
    }

    /// Returns the client's connection to come, if the request asks for a WebSocket.
    pub fn upgrade(&self) -> Option<OnUpgrade> {
        let upgrade = self.extensions.get::<OnUpgrade>();
        upgrade.filter(|_| headers::is_websocket(&self.head.headers)).cloned()
    }
}
