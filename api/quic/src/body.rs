//! Incoming message bodies.

use std::{
    any::Any,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll, ready},
};

use bytes::{Buf, Bytes};
use h3::error::StreamError;
use http::{HeaderMap, header};
use http_body::{Frame, SizeHint};

use crate::{Error, RecvStream};

/// A request or response body: data, then trailers. It ends without an error only if it is complete. Dropping it early
/// tells the peer to stop sending.
pub struct Body<B = Bytes> {
    stream: Stream<B>,
    phase: ReadPhase,
    declared: Option<u64>,
    received: u64,
    /// Resources that must outlive the body.
    _with: Option<Arc<dyn Any + Send + Sync>>,
}

/// The receiving half of a stream. `B` is the buffer type of the sending half.
enum Stream<B> {
    Server(h3::server::RequestStream<RecvStream, B>),
    Client(h3::client::RequestStream<RecvStream, B>),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum ReadPhase {
    Data,
    Trailers,
    End,
}

impl<B: Buf> Body<B> {
    /// Wraps the body of a request that a server received with these headers.
    #[must_use]
    pub fn of_request(stream: h3::server::RequestStream<RecvStream, B>, headers: &HeaderMap) -> Self {
        Self {
            stream: Stream::Server(stream),
            phase: ReadPhase::Data,
            declared: content_length(headers),
            received: 0,
            _with: None,
        }
    }

    /// Wraps the body of a response that a client received with these headers. `resources` is kept alive as long as the
    /// body. `bodiless` means that the response has no body, regardless of its stated length (RFC 9110 §6.4.1).
    #[must_use]
    pub fn of_response(
        stream: h3::client::RequestStream<RecvStream, B>,
        headers: &HeaderMap,
        bodiless: bool,
        resources: Arc<dyn Any + Send + Sync>,
    ) -> Self {
        Self {
            stream: Stream::Client(stream),
            phase: ReadPhase::Data,
            declared: if bodiless { None } else { content_length(headers) },
            received: 0,
            _with: Some(resources),
        }
    }

    fn poll_data(&mut self, cx: &mut Context<'_>) -> Poll<Result<Option<Bytes>, StreamError>> {
        // Does not copy: `h3` returns `Bytes` behind an opaque type.
        match &mut self.stream {
            Stream::Server(stream) => stream
                .poll_recv_data(cx)
                .map_ok(|data| data.map(|mut data| data.copy_to_bytes(data.remaining()))),
            Stream::Client(stream) => stream
                .poll_recv_data(cx)
                .map_ok(|data| data.map(|mut data| data.copy_to_bytes(data.remaining()))),
        }
    }

    fn poll_trailers(&mut self, cx: &mut Context<'_>) -> Poll<Result<Option<HeaderMap>, StreamError>> {
        match &mut self.stream {
            Stream::Server(stream) => stream.poll_recv_trailers(cx),
            Stream::Client(stream) => stream.poll_recv_trailers(cx),
        }
    }

    /// Checks the received length against `content-length`. `is_end` is true at the end of the body.
    fn check_length(&self, is_end: bool) -> Result<(), Error> {
        match self.declared {
            Some(declared) if self.received > declared || (is_end && self.received < declared) => Err(Error::Length {
                declared,
                got: self.received,
            }),
            _ => Ok(()),
        }
    }

    fn poll(&mut self, cx: &mut Context<'_>) -> Poll<Result<Option<Frame<Bytes>>, Error>> {
        if self.phase == ReadPhase::Data {
            if let Some(data) = ready!(self.poll_data(cx))? {
                self.received += data.len() as u64;
                self.check_length(false)?;
                return Poll::Ready(Ok(Some(Frame::data(data))));
            }
            self.phase = ReadPhase::Trailers;
        }
        if self.phase == ReadPhase::Trailers {
            let trailers = ready!(self.poll_trailers(cx))?;
            self.phase = ReadPhase::End;
            self.check_length(true)?;
            return Poll::Ready(Ok(trailers.map(Frame::trailers)));
        }
        Poll::Ready(Ok(None))
    }
}

fn content_length(headers: &HeaderMap) -> Option<u64> {
    headers.get(header::CONTENT_LENGTH)?.to_str().ok()?.parse().ok()
}

// Nothing is structurally pinned, and no value of `B` is stored.
impl<B> Unpin for Body<B> {}

impl<B: Buf> http_body::Body for Body<B> {
    type Data = Bytes;
    type Error = Error;

    fn poll_frame(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, Error>>> {
        let polled = ready!(self.poll(cx));
        if polled.is_err() {
            self.phase = ReadPhase::End;
        }
        Poll::Ready(polled.transpose())
    }

    fn is_end_stream(&self) -> bool {
        self.phase == ReadPhase::End
    }

    fn size_hint(&self) -> SizeHint {
        match (self.phase, self.declared) {
            (ReadPhase::End, _) => SizeHint::with_exact(0),
            (_, Some(declared)) => SizeHint::with_exact(declared.saturating_sub(self.received)),
            (_, None) => SizeHint::default(),
        }
    }
}
