//! The length of a message (RFC 9112, sections 6 and 7). A message is passed on whole, or fails visibly.
//!
//! hyper finds the end of each message that it reads, but leaves most headers as they came. It also trusts the headers
//! of a message that it writes, and cuts the body to fit them. So the agent passes on no `Transfer-Encoding`, and at
//! most one `Content-Length`, which is the length of the body.

use std::{
    pin::Pin,
    task::{Context, Poll, ready},
};

use bytes::Bytes;
use http::{
    HeaderMap, HeaderValue, Response, StatusCode,
    header::{CONNECTION, CONTENT_LENGTH, TRANSFER_ENCODING},
};
use http_body::{Body, Frame};

use super::{BoxBody, BoxError, ByteBody, boxed};

/// Refuses a request that the service would not get as it was sent. Leaves at most one length.
pub(crate) fn settle_request(headers: &mut HeaderMap) -> Result<(), String> {
    if items(headers.get_all(CONNECTION)).any(|name| name.eq_ignore_ascii_case(b"host")) {
        return Err("cannot pass the request on: Connection names Host, which every server needs".to_owned());
    }

    let settled = check_codings(headers).and_then(|()| settle_length(headers));
    match settled {
        Ok(Some(_)) if headers.contains_key(TRANSFER_ENCODING) => {
            Err("cannot pass the request on: it states its length in two ways. Send only one".to_owned())
        }
        Ok(_) => Ok(()),
        Err(why) => Err(format!("cannot pass the request on: {why}")),
    }
}

/// Refuses a response whose body the client would not get as it was sent. Leaves at most one length, and returns it.
pub(super) fn settle_response(response: &mut Response<impl Body>) -> Result<Option<u64>, &'static str> {
    let has_no_length = response.status() == StatusCode::NO_CONTENT || response.status().is_informational();
    let body_length = response.body().size_hint().exact();
    let is_empty = response.body().is_end_stream() || body_length == Some(0);
    let has_no_body = has_no_length || response.status() == StatusCode::NOT_MODIFIED || is_empty;
    let headers = response.headers_mut();

    if has_no_body {
        // The length of a 304, or of a response to HEAD, only describes another response.
        if has_no_length || headers.contains_key(TRANSFER_ENCODING) || settle_length(headers).is_err() {
            headers.remove(CONTENT_LENGTH);
        }
        return Ok(None);
    }

    if headers.contains_key(TRANSFER_ENCODING) {
        check_codings(headers)?;

        // The coding takes precedence (RFC 9112, section 6.3).
        headers.remove(CONTENT_LENGTH);
        return Ok(None);
    }

    let length = settle_length(headers)?;
    if length.zip(body_length).is_some_and(|(stated, real)| stated != real) {
        return Err("its Content-Length is not the length of its body");
    }
    Ok(length)
}

/// Returns true if a server might send more bytes after this response, which would pass for the next response.
pub(super) fn may_have_surplus(response: &Response<impl Body>) -> bool {
    let length = response.headers().get(CONTENT_LENGTH);
    let has_coding = response.headers().contains_key(TRANSFER_ENCODING);
    // Simple servers also send the body that they announce to HEAD, or in a 204 or 304.
    response.body().is_end_stream() && (has_coding || length.is_some_and(|length| length != "0"))
}

/// Returns the items of a header that is a list, on one line or several.
fn items<'a>(lines: impl IntoIterator<Item = &'a HeaderValue>) -> impl Iterator<Item = &'a [u8]> {
    let lines = lines.into_iter().map(HeaderValue::as_bytes);
    lines.flat_map(|line| line.split(|byte| *byte == b',').map(<[u8]>::trim_ascii))
}

fn is_chunked(coding: &[u8]) -> bool {
    coding.eq_ignore_ascii_case(b"chunked")
}

/// hyper decodes only a final `chunked`. The receiver would take any other coding for the content.
fn check_codings(headers: &HeaderMap) -> Result<(), &'static str> {
    let codings = items(headers.get_all(TRANSFER_ENCODING));
    let mut codings = codings.skip_while(|coding| coding.is_empty() || coding.eq_ignore_ascii_case(b"identity"));
    if codings.next().is_none_or(is_chunked) && codings.next().is_none() {
        Ok(())
    } else {
        Err("its Transfer-Encoding is not just `chunked`. Use Content-Encoding for compression")
    }
}

/// Returns the length, and writes it once if it is repeated.
fn settle_length(headers: &mut HeaderMap) -> Result<Option<u64>, &'static str> {
    const INVALID: &str = "its Content-Length is not one number";

    let mut length = None;
    let mut is_repeated = false;
    for item in items(headers.get_all(CONTENT_LENGTH)) {
        let number = parse_length(item).ok_or(INVALID)?;
        if length.is_some_and(|earlier| earlier != number) {
            return Err(INVALID);
        }
        is_repeated = length.replace(number).is_some();
    }

    if is_repeated && let Some(length) = length {
        headers.insert(CONTENT_LENGTH, length.into());
    }
    Ok(length)
}

fn parse_length(digits: &[u8]) -> Option<u64> {
    if digits.starts_with(b"+") {
        return None;
    }
    std::str::from_utf8(digits).ok()?.parse().ok()
}

/// A body that may turn out longer than its stated length: that of an HTTP/2 request, or of a handler in this process.
///
/// An HTTP/1.1 receiver takes a message for complete at its last byte. So that byte waits until the source has ended.
pub(super) struct Bounded {
    source: BoxBody,
    bytes_left: u64,
    /// The data that completes the length.
    last: Option<Bytes>,
    /// The trailers that have ended the source, until `last` is passed on.
    trailers: Option<Frame<Bytes>>,
    is_source_ended: bool,
}

impl Bounded {
    pub fn new(source: impl ByteBody, length: u64) -> Self {
        Self {
            source: boxed(source),
            bytes_left: length,
            last: None,
            trailers: None,
            is_source_ended: false,
        }
    }
}

impl Body for Bounded {
    type Data = Bytes;
    type Error = BoxError;

    fn poll_frame(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, BoxError>>> {
        while !self.is_source_ended {
            let frame = ready!(Pin::new(&mut self.source).poll_frame(cx)).transpose()?;
            match frame.map(Frame::into_data) {
                Some(Ok(data)) => {
                    let bytes_left = self.bytes_left.checked_sub(data.len() as u64);
                    self.bytes_left = bytes_left.ok_or("the body is longer than its Content-Length")?;
                    if self.bytes_left > 0 {
                        return Poll::Ready(Some(Ok(Frame::data(data))));
                    }
                    self.last.get_or_insert(data);
                    self.is_source_ended = self.source.is_end_stream();
                }
                end => {
                    self.trailers = end.and_then(Result::err);
                    self.is_source_ended = true;
                }
            }
        }

        let frame = self.last.take().map(Frame::data).or_else(|| self.trailers.take());
        Poll::Ready(frame.map(Ok))
    }

    fn is_end_stream(&self) -> bool {
        self.last.is_none() && self.trailers.is_none() && (self.is_source_ended || self.source.is_end_stream())
    }
}

#[cfg(test)]
mod tests {
    use futures::{FutureExt as _, stream};
    use http_body_util::{BodyExt as _, Full, StreamBody};

    use super::*;
    use crate::http::reply;

    /// Returns the status, the length and the data that the layer passes on, and true if the body ends in order.
    fn passed(headers: &[(&str, &str)], body: impl ByteBody + Unpin) -> (u16, Option<HeaderValue>, String, bool) {
        let mut response = Response::builder();
        for (name, value) in headers {
            response = response.header(*name, *value);
        }
        let (mut head, mut body) = reply::pass(response.body(body).unwrap()).into_parts();

        let mut text = String::new();
        let is_whole = loop {
            match body.frame().now_or_never().unwrap() {
                Some(Ok(frame)) => text.push_str(std::str::from_utf8(frame.data_ref().unwrap()).unwrap()),
                Some(Err(_)) => break false,
                None => break true,
            }
        };
        (
            head.status.as_u16(),
            head.headers.remove(CONTENT_LENGTH),
            text,
            is_whole,
        )
    }

    fn streamed() -> impl ByteBody + Unpin {
        let frames = ["balance", "=1", "000"].map(|data| Ok::<_, BoxError>(Frame::data(Bytes::from(data))));
        StreamBody::new(stream::iter(frames))
    }

    #[test]
    fn handlers_response_is_passed_on_whole() {
        let both = [("transfer-encoding", "chunked"), ("content-length", "9")];
        assert_eq!(passed(&both, streamed()), (200, None, "balance=1000".into(), true));

        let listed = passed(&[("content-length", "12, 12")], streamed());
        assert_eq!(listed, (200, Some(12.into()), "balance=1000".into(), true));
    }

    #[test]
    fn handlers_body_that_outgrows_its_length_never_reaches_that_length() {
        let cut = passed(&[("content-length", "9")], streamed());
        assert_eq!(cut, (200, Some(9.into()), "balance".into(), false));
    }

    #[test]
    fn handlers_response_with_false_framing_becomes_an_error() {
        for header in [
            ("content-length", "9"),
            ("content-length", "13"),
            ("content-length", "+12"),
            ("content-length", "12, 9"),
            ("transfer-encoding", "gzip, chunked"),
        ] {
            assert_eq!(
                passed(&[header], Full::new(Bytes::from("balance=1000"))).0,
                502,
                "{header:?}"
            );
        }
    }
}
