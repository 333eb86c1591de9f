//! The bodies of responses, and the responses that the agent writes itself.

use std::{
    pin::Pin,
    task::{Context, Poll},
};

use bytes::Bytes;
use http::{
    HeaderMap, HeaderName, HeaderValue, Response, StatusCode,
    header::{CONTENT_TYPE, RETRY_AFTER, X_CONTENT_TYPE_OPTIONS},
};
use http_body::{Frame, SizeHint};
use percent_encoding::{AsciiSet, CONTROLS, utf8_percent_encode};
use tokio::sync::oneshot;

use super::{AnyBody, BoxBody, BoxError, boxed, headers};

const GRPC_INVALID_ARGUMENT: u8 = 3;
const GRPC_DEADLINE_EXCEEDED: u8 = 4;
const GRPC_UNAVAILABLE: u8 = 14;
const GRPC_ESCAPED: &AsciiSet = &CONTROLS.add(b'%');

/// A response's body.
pub struct Body(Source);

enum Source {
    /// Bytes that the agent has written; `None` once they are sent.
    Own(Option<Bytes>),
    /// The body of the service's or another agent's response.
    Passed {
        source: BoxBody,
        is_grpc: bool,
        /// A message ends the body early. The sender learns of the body's end when this is dropped.
        cut: Option<oneshot::Receiver<()>>,
    },
}

impl http_body::Body for Body {
    type Data = Bytes;
    type Error = BoxError;

    fn poll_frame(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, BoxError>>> {
        let this = &mut self.get_mut().0;
        let (source, is_grpc, cut) = match this {
            Source::Own(bytes) => return Poll::Ready(bytes.take().map(|bytes| Ok(Frame::data(bytes)))),
            Source::Passed { source, is_grpc, cut } => (source, *is_grpc, cut),
        };
        let why = match cut.as_mut().map(|cut| Pin::new(cut).poll(cx)) {
            Some(Poll::Ready(_)) => "the key's shard has stopped here".to_owned(),
            Some(Poll::Pending) | None => match std::task::ready!(Pin::new(source).poll_frame(cx)) {
                Some(Err(error)) => format!("the response broke off: {}", super::root_cause(&*error)),
                frame => return Poll::Ready(frame.map(|frame| frame.map_err(Into::into))),
            },
        };
        *this = Source::Own(None);
        Poll::Ready(Some(match is_grpc {
            true => Ok(Frame::trailers(grpc_status(GRPC_UNAVAILABLE, &why))),
            false => Err(why.into()),
        }))
    }

    fn is_end_stream(&self) -> bool {
        match &self.0 {
            Source::Own(bytes) => bytes.is_none(),
            Source::Passed { source, .. } => source.is_end_stream(),
        }
    }

    fn size_hint(&self) -> SizeHint {
        match &self.0 {
            Source::Own(bytes) => SizeHint::with_exact(bytes.as_ref().map_or(0, |bytes| bytes.len() as u64)),
            Source::Passed { source, .. } => source.size_hint(),
        }
    }
}

/// Prepares a response of the service or of another agent for the client.
pub(crate) fn pass(mut response: Response<impl AnyBody>, cut: Option<oneshot::Receiver<()>>) -> Response<Body> {
    headers::remove_hop_by_hop(response.headers_mut());
    // The sender of a forwarded request would repeat it.
    response.headers_mut().remove(headers::REFUSED);
    *response.version_mut() = http::Version::default();
    let is_grpc = headers::is_grpc(response.headers());
    response
        .map(boxed)
        .map(|source| Body(Source::Passed { source, is_grpc, cut }))
}

/// Returns a response with one line of text.
pub(crate) fn text(status: StatusCode, line: &str) -> Response<Body> {
    let mut response = Response::new(Body(Source::Own(Some(format!("{line}\n").into()))));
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
    let mut response = Response::new(Body(Source::Own(None)));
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
