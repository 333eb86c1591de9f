//! The bodies of responses, and the responses that the agent writes itself.

use std::{
    collections::VecDeque,
    pin::Pin,
    task::{Context, Poll, Waker},
};

use bytes::Bytes;
use h2::Reason;
use http::{
    HeaderMap, HeaderName, HeaderValue, Response, StatusCode,
    header::{CONTENT_TYPE, RETRY_AFTER, X_CONTENT_TYPE_OPTIONS},
};
use http_body::{Body as _, Frame, SizeHint};
use percent_encoding::{AsciiSet, CONTROLS, utf8_percent_encode};

use super::{
    BoxBody, BoxError, ByteBody, boxed,
    framing::{self, Bounded},
    headers, http2,
    pipe::Pipe,
};

const GRPC_CANCELLED: u8 = 1;
const GRPC_INVALID_ARGUMENT: u8 = 3;
const GRPC_NOT_FOUND: u8 = 5;
const GRPC_PERMISSION_DENIED: u8 = 7;
const GRPC_RESOURCE_EXHAUSTED: u8 = 8;
const GRPC_INTERNAL: u8 = 13;
const GRPC_UNAVAILABLE: u8 = 14;
const GRPC_ESCAPED: &AsciiSet = &CONTROLS.add(b'%');

pub(crate) type Piece = Result<Frame<Bytes>, BoxError>;

/// A response's body.
#[derive(Default)]
pub struct Body {
    /// The part that is in memory already. Most short bodies have no other.
    pub(crate) arrived: VecDeque<Piece>,
    pub(crate) rest: Option<BoxBody>,
    is_grpc: bool,
}

impl Body {
    /// Takes a source's first data, if that has arrived, and the status that ends a gRPC call.
    fn of(mut source: impl ByteBody + Unpin, is_grpc: bool) -> Self {
        let pieces = if is_grpc {
            2
        } else {
            usize::from(source.size_hint().exact().is_some())
        };
        let (mut arrived, mut is_ended) = (VecDeque::new(), source.is_end_stream());
        while !is_ended
            && arrived.len() < pieces
            && let Poll::Ready(piece) = Pin::new(&mut source).poll_frame(&mut Context::from_waker(Waker::noop()))
        {
            is_ended = !matches!(&piece, Some(Ok(frame)) if frame.is_data()) || source.is_end_stream();
            arrived.extend(piece.map(|piece| piece.map_err(Into::into)));
        }
        let rest = (!is_ended).then(|| boxed(source));
        Self { arrived, rest, is_grpc }
    }

    /// Returns the next piece that is not empty. An HTTP/2 client may close a connection that brings many empty frames.
    fn poll_piece(&mut self, cx: &mut Context<'_>) -> Poll<Option<Piece>> {
        loop {
            let piece = match (self.arrived.pop_front(), &mut self.rest) {
                (None, Some(rest)) => std::task::ready!(Pin::new(rest).poll_frame(cx)),
                (piece, _) => piece,
            };

            let is_empty = matches!(&piece, Some(Ok(frame)) if frame.data_ref().is_some_and(Bytes::is_empty));
            if !is_empty {
                return Poll::Ready(piece);
            }
        }
    }

    /// Makes a failure break the response off, even that of a gRPC call. An HTTP/1 client may get no trailers.
    pub(super) fn fail_without_trailers(&mut self) {
        self.is_grpc = false;
    }

    /// Takes the rest out, and returns it with a pipe that replaces it.
    pub(crate) fn divert(&mut self) -> Option<(BoxBody, Pipe)> {
        let source = self.rest.as_mut()?;
        let (pipe, body) = Pipe::new(source.size_hint().exact());
        Some((std::mem::replace(source, boxed(body)), pipe))
    }
}

impl http_body::Body for Body {
    type Data = Bytes;
    type Error = BoxError;

    fn poll_frame(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Piece>> {
        let this = self.get_mut();
        let piece = std::task::ready!(this.poll_piece(cx));
        let Some(Err(error)) = piece else {
            return Poll::Ready(piece);
        };
        this.rest = None;
        let why = format!("the response broke off: {}", super::root_cause(&*error));
        let code = error
            .downcast_ref()
            .and_then(http2::reset_of)
            .map_or(GRPC_UNAVAILABLE, code_of);
        Poll::Ready(Some(match this.is_grpc {
            true => Ok(Frame::trailers(grpc_status(code, &why))),
            false => Err(why.into()),
        }))
    }

    fn is_end_stream(&self) -> bool {
        self.arrived.is_empty() && self.rest.iter().all(BoxBody::is_end_stream)
    }

    fn size_hint(&self) -> SizeHint {
        let arrived = self
            .arrived
            .iter()
            .map(|piece| Some(piece.as_ref().ok()?.data_ref()?.len() as u64));
        let length: Option<u64> = arrived
            .chain(self.rest.iter().map(|rest| rest.size_hint().exact()))
            .sum();
        length.map(SizeHint::with_exact).unwrap_or_default()
    }
}

/// Prepares a response of the service or of another agent for the client.
pub(crate) fn pass(mut response: Response<impl ByteBody + Unpin>) -> Response<Body> {
    let is_grpc = headers::is_grpc(response.headers());
    let length = match framing::settle_response(&mut response) {
        Ok(length) => length,
        Err(why) => {
            return error(
                StatusCode::BAD_GATEWAY,
                &format!("cannot pass the response on: {why}"),
                is_grpc,
            );
        }
    };

    headers::remove_hop_by_hop(response.headers_mut());
    // The sender of a forwarded request would repeat it.
    response.headers_mut().remove(headers::REFUSED);
    *response.version_mut() = http::Version::default();

    response.map(|source| match length {
        Some(length) if source.size_hint().exact().is_none() => Body::of(Bounded::new(source, length), is_grpc),
        _ => Body::of(source, is_grpc),
    })
}

/// Returns a response with one line of text.
pub fn text(status: StatusCode, line: &str) -> Response<Body> {
    let mut response = Response::new(Body::default());
    response
        .body_mut()
        .arrived
        .push_back(Ok(Frame::data(format!("{line}\n").into())));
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
    match status {
        _ if !is_grpc => text(status, why),
        StatusCode::BAD_REQUEST => grpc_error(GRPC_INVALID_ARGUMENT, why),
        StatusCode::FORBIDDEN => grpc_error(GRPC_PERMISSION_DENIED, why),
        StatusCode::NOT_FOUND => grpc_error(GRPC_NOT_FOUND, why),
        _ => grpc_error(GRPC_UNAVAILABLE, why),
    }
}

/// Returns the response to a gRPC call that the service has reset.
pub(crate) fn reset(reason: Reason, why: &str) -> Response<Body> {
    grpc_error(code_of(reason), why)
}

/// Returns the status that gRPC's protocol gives to a reset.
fn code_of(reason: Reason) -> u8 {
    match reason {
        Reason::REFUSED_STREAM => GRPC_UNAVAILABLE,
        Reason::CANCEL => GRPC_CANCELLED,
        Reason::ENHANCE_YOUR_CALM => GRPC_RESOURCE_EXHAUSTED,
        Reason::INADEQUATE_SECURITY => GRPC_PERMISSION_DENIED,
        _ => GRPC_INTERNAL,
    }
}

fn grpc_error(code: u8, why: &str) -> Response<Body> {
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
