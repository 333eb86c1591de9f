//! The bodies of responses, and the responses that the agent writes itself.

use std::{
    pin::Pin,
    task::{Context, Poll, Waker},
};

use bytes::Bytes;
use futures::future::BoxFuture;
use http::{
    HeaderMap, HeaderName, HeaderValue, Response, StatusCode,
    header::{CONTENT_TYPE, RETRY_AFTER, X_CONTENT_TYPE_OPTIONS},
};
use http_body::{Body as _, Frame, SizeHint};
use percent_encoding::{AsciiSet, CONTROLS, utf8_percent_encode};

use super::{BoxBody, BoxError, ByteBody, boxed, headers, pipe::Pipe};

const GRPC_INVALID_ARGUMENT: u8 = 3;
const GRPC_DEADLINE_EXCEEDED: u8 = 4;
const GRPC_UNAVAILABLE: u8 = 14;
const GRPC_ESCAPED: &AsciiSet = &CONTROLS.add(b'%');

type Piece = Result<Frame<Bytes>, BoxError>;

/// A response's body.
#[derive(Default)]
pub struct Body {
    /// The part that is in memory already.
    first: Option<Piece>,
    rest: Option<Passed>,
}

/// The body of the service's or another agent's response.
struct Passed {
    source: BoxBody,
    is_grpc: bool,
    /// Ends the body early.
    cut: Option<BoxFuture<'static, ()>>,
}

impl Body {
    /// Takes the source out, and returns it with a pipe that replaces it. `None` if all has arrived, as most short bodies have.
    pub(crate) fn divert(&mut self) -> Option<(BoxBody, Pipe)> {
        if self.size_hint().exact().is_some()
            && let Poll::Ready(piece) = Pin::new(&mut *self).poll_frame(&mut Context::from_waker(Waker::noop()))
        {
            self.rest.take_if(|_| piece.is_none());
            self.first = piece;
        }
        self.rest.take_if(|rest| rest.source.is_end_stream());
        let source = &mut self.rest.as_mut()?.source;
        let (pipe, body) = Pipe::new(source.size_hint().exact());
        Some((std::mem::replace(source, boxed(body)), pipe))
    }

    /// Ends a forwarded body once `cut` resolves.
    pub(crate) fn cut_at(&mut self, cut: impl Future<Output = ()> + Send + 'static) {
        if let Some(rest) = &mut self.rest {
            rest.cut = Some(Box::pin(cut));
        }
    }
}

impl http_body::Body for Body {
    type Data = Bytes;
    type Error = BoxError;

    fn poll_frame(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Piece>> {
        let this = self.get_mut();
        let (None, Some(Passed { source, is_grpc, cut })) = (&this.first, &mut this.rest) else {
            return Poll::Ready(this.first.take());
        };
        let why = match cut.as_mut().map(|cut| Pin::new(cut).poll(cx)) {
            Some(Poll::Ready(())) => "the forwarding peer is stopping".to_owned(),
            Some(Poll::Pending) | None => match std::task::ready!(Pin::new(source).poll_frame(cx)) {
                Some(Err(error)) => format!("the response broke off: {}", super::root_cause(&*error)),
                piece => return Poll::Ready(piece),
            },
        };
        let last = match is_grpc {
            true => Ok(Frame::trailers(grpc_status(GRPC_UNAVAILABLE, &why))),
            false => Err(why.into()),
        };
        this.rest = None;
        Poll::Ready(Some(last))
    }

    fn is_end_stream(&self) -> bool {
        self.first.is_none() && self.rest.iter().all(|rest| rest.source.is_end_stream())
    }

    fn size_hint(&self) -> SizeHint {
        let first = match &self.first {
            Some(Ok(frame)) => frame.data_ref().map_or(0, |data| data.len() as u64),
            Some(Err(_)) => return SizeHint::new(),
            None => 0,
        };
        let rest = self
            .rest
            .as_ref()
            .map_or(Some(0), |rest| rest.source.size_hint().exact());
        rest.map(|rest| SizeHint::with_exact(first + rest)).unwrap_or_default()
    }
}

/// Prepares a response of the service or of another agent for the client.
pub(crate) fn pass(mut response: Response<impl ByteBody>) -> Response<Body> {
    headers::remove_hop_by_hop(response.headers_mut());
    // The sender of a forwarded request would repeat it.
    response.headers_mut().remove(headers::REFUSED);
    *response.version_mut() = http::Version::default();
    let is_grpc = headers::is_grpc(response.headers());
    response.map(boxed).map(|source| Body {
        first: None,
        rest: Some(Passed {
            source,
            is_grpc,
            cut: None,
        }),
    })
}

/// Returns a response with one line of text.
pub(crate) fn text(status: StatusCode, line: &str) -> Response<Body> {
    let first = Some(Ok(Frame::data(format!("{line}\n").into())));
    let mut response = Response::new(Body { first, rest: None });
    *response.status_mut() = status;
    let headers = response.headers_mut();
    headers.insert(CONTENT_TYPE, HeaderValue::from_static("text/plain; charset=utf-8"));
    headers.insert(X_CONTENT_TYPE_OPTIONS, HeaderValue::from_static("nosniff"));
    if status == StatusCode::SERVICE_UNAVAILABLE {
        headers.insert(RETRY_AFTER, HeaderValue::from_static("1"));
    }
    response
}

/// Returns an error in the client's protocol.
pub(crate) fn error(status: StatusCode, why: &str, is_grpc: bool) -> Response<Body> {
    if !is_grpc {
        return text(status, why);
    }
    let code = match status {
        StatusCode::BAD_REQUEST => GRPC_INVALID_ARGUMENT,
        StatusCode::GATEWAY_TIMEOUT => GRPC_DEADLINE_EXCEEDED,
        _ => GRPC_UNAVAILABLE,
    };
    let mut response = Response::new(Body::default());
    *response.headers_mut() = grpc_status(code, why);
    headers::set(response.headers_mut(), CONTENT_TYPE, "application/grpc");
    response
}

fn grpc_status(code: u8, why: &str) -> HeaderMap {
    let mut fields = HeaderMap::new();
    headers::set(&mut fields, HeaderName::from_static("grpc-status"), code);
    let message = utf8_percent_encode(why, GRPC_ESCAPED);
    headers::set(&mut fields, HeaderName::from_static("grpc-message"), message);
    fields
}
