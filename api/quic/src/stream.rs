//! Adapts quinn streams to the `h3` traits.

use std::{
    collections::HashMap,
    pin::{Pin, pin},
    sync::Arc,
    task::{Context, Poll, ready},
};

use bytes::{Buf, Bytes};
use h3::{
    error::Code,
    quic::{self, StreamErrorIncoming, StreamId, WriteBuf},
};
use parking_lot::Mutex;

use crate::{
    error::{convert_read_error, convert_write_error, terminated, varint},
    frames::{FrameError, Frames},
};

/// The local end of a connection. Determines the error codes sent for dropped streams.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Side {
    /// Sends requests.
    Client,
    /// Sends responses.
    Server,
}

impl Side {
    /// Returns the code for resetting an unfinished send stream.
    pub(crate) const fn reset_code(self) -> Code {
        match self {
            Self::Client => Code::H3_REQUEST_CANCELLED,
            Self::Server => Code::H3_INTERNAL_ERROR,
        }
    }

    /// Returns the code for stopping a partly read stream. A response may be complete without the request's body (RFC
    /// 9114 §4.1).
    pub(crate) const fn stop_code(self) -> Code {
        match self {
            Self::Client => Code::H3_REQUEST_CANCELLED,
            Self::Server => Code::H3_NO_ERROR,
        }
    }
}

/// Resolves when the peer stops a stream, has received all of it, or disconnects.
pub type Stopped = Pin<Box<dyn Future<Output = ()> + Send>>;

/// Cancellation signals of the streams that the peer opened. A handler uses them to detect that its response is no
/// longer wanted.
#[derive(Clone)]
pub struct Stops(pub(crate) Arc<StopsInner>);

#[derive(Default)]
pub(crate) struct StopsInner(pub(crate) Mutex<HashMap<StreamId, Stopped>>);

impl Stops {
    /// Takes a stream's cancellation signal. Returns it only once per stream.
    #[must_use]
    pub fn take(&self, stream: StreamId) -> Option<Stopped> {
        self.0.0.lock().remove(&stream)
    }
}

impl StopsInner {
    pub(crate) fn forget(&self, stream: StreamId) {
        let stopped = self.0.lock().remove(&stream);
        drop(stopped);
    }
}

/// The sending half of a stream. Dropping it unfinished resets it, so that partial data does not look complete.
pub struct SendStream<B> {
    stream: quinn::SendStream,
    id: StreamId,
    side: Side,
    writing: Option<WriteBuf<B>>,
    /// Finished or reset.
    is_closed: bool,
    /// The registry of this stream's cancellation signal. The entry is removed on drop.
    stops: Option<Arc<StopsInner>>,
}

/// The receiving half of a stream. Dropping it early tells the peer to stop sending.
pub struct RecvStream {
    stream: quinn::RecvStream,
    id: StreamId,
    side: Side,
    frames: Frames,
    state: ReadState,
}

/// The read state of a stream.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum ReadState {
    Open,
    /// Read to a valid end.
    Complete,
    /// Failed or stopped.
    Broken,
}

/// A bidirectional stream.
pub struct BidiStream<B> {
    send: SendStream<B>,
    recv: RecvStream,
}

impl<B> SendStream<B> {
    pub(crate) fn new(stream: quinn::SendStream, id: StreamId, side: Side, stops: Option<Arc<StopsInner>>) -> Self {
        Self {
            stream,
            id,
            side,
            writing: None,
            is_closed: false,
            stops,
        }
    }

    fn abandon(&mut self, code: u64) {
        self.writing = None;
        if !self.is_closed {
            self.is_closed = true;
            // Fails only if the stream is already closed, which is fine.
            let _ = self.stream.reset(varint(code));
        }
    }
}

impl<B: Buf> quic::SendStream<B> for SendStream<B> {
    fn poll_ready(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), StreamErrorIncoming>> {
        while let Some(data) = &mut self.writing {
            if data.has_remaining() {
                let written =
                    ready!(Pin::new(&mut self.stream).poll_write(cx, data.chunk())).map_err(convert_write_error)?;
                data.advance(written);
            } else {
                self.writing = None;
            }
        }
        Poll::Ready(Ok(()))
    }

    fn send_data<T: Into<WriteBuf<B>>>(&mut self, data: T) -> Result<(), StreamErrorIncoming> {
        if self.writing.is_some() {
            // The previous write was abandoned mid-frame, so the stream cannot continue.
            return Err(StreamErrorIncoming::Unknown(
                "the previous frame was not fully written".into(),
            ));
        }
        self.writing = Some(data.into());
        Ok(())
    }

    fn poll_finish(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), StreamErrorIncoming>> {
        ready!(self.poll_ready(cx))?;
        self.is_closed = true;
        Poll::Ready(self.stream.finish().map_err(|error| convert_write_error(error.into())))
    }

    fn reset(&mut self, reset_code: u64) {
        self.abandon(reset_code);
    }

    fn send_id(&self) -> StreamId {
        self.id
    }
}

impl<B> Drop for SendStream<B> {
    fn drop(&mut self) {
        self.abandon(self.side.reset_code().value());
        if let Some(stops) = &self.stops {
            stops.forget(self.id);
        }
    }
}

impl RecvStream {
    pub(crate) fn new(stream: quinn::RecvStream, id: StreamId, side: Side, frames: Frames) -> Self {
        Self {
            stream,
            id,
            side,
            frames,
            state: ReadState::Open,
        }
    }

    fn stop(&mut self, code: u64) {
        if self.state == ReadState::Open {
            self.state = ReadState::Broken;
            // Fails only if the stream is already closed.
            let _ = self.stream.stop(varint(code));
        }
    }

    /// Polls for the next chunk. Returns `None` at the end.
    fn poll_chunk(&mut self, cx: &mut Context<'_>) -> Poll<Result<Option<Bytes>, StreamErrorIncoming>> {
        // `read_chunk` is cancel-safe and its waker outlives the future, so a new future per poll works.
        let read = ready!(pin!(self.stream.read_chunk(usize::MAX, true)).poll(cx));
        if read.is_err() {
            self.state = ReadState::Broken;
        }
        Poll::Ready(
            read.map(|chunk| chunk.map(|chunk| chunk.bytes))
                .map_err(convert_read_error),
        )
    }

    fn refuse(&mut self, refused: FrameError) -> StreamErrorIncoming {
        let code = match refused {
            FrameError::TooLong => Code::H3_EXCESSIVE_LOAD,
            FrameError::Truncated => Code::H3_FRAME_ERROR,
        };
        self.stop(code.value());
        terminated(code)
    }
}

impl quic::RecvStream for RecvStream {
    type Buf = Bytes;

    fn poll_data(&mut self, cx: &mut Context<'_>) -> Poll<Result<Option<Bytes>, StreamErrorIncoming>> {
        match self.state {
            ReadState::Open => {}
            ReadState::Complete => return Poll::Ready(Ok(None)),
            ReadState::Broken => return Poll::Ready(Err(terminated(Code::H3_REQUEST_CANCELLED))),
        }
        loop {
            match ready!(self.poll_chunk(cx))? {
                Some(chunk) => match self.frames.filter(chunk) {
                    Ok(bytes) if bytes.is_empty() => {}
                    Ok(bytes) => return Poll::Ready(Ok(Some(bytes))),
                    Err(refused) => return Poll::Ready(Err(self.refuse(refused))),
                },
                None => {
                    if let Err(refused) = self.frames.check_end() {
                        return Poll::Ready(Err(self.refuse(refused)));
                    }
                    self.state = ReadState::Complete;
                    return Poll::Ready(Ok(None));
                }
            }
        }
    }

    fn stop_sending(&mut self, error_code: u64) {
        self.stop(error_code);
    }

    fn recv_id(&self) -> StreamId {
        self.id
    }
}

impl Drop for RecvStream {
    fn drop(&mut self) {
        self.stop(self.side.stop_code().value());
    }
}

impl<B> BidiStream<B> {
    pub(crate) fn new(send: SendStream<B>, recv: RecvStream) -> Self {
        Self { send, recv }
    }
}

impl<B: Buf> quic::SendStream<B> for BidiStream<B> {
    fn poll_ready(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), StreamErrorIncoming>> {
        self.send.poll_ready(cx)
    }

    fn send_data<T: Into<WriteBuf<B>>>(&mut self, data: T) -> Result<(), StreamErrorIncoming> {
        self.send.send_data(data)
    }

    fn poll_finish(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), StreamErrorIncoming>> {
        self.send.poll_finish(cx)
    }

    fn reset(&mut self, reset_code: u64) {
        self.send.reset(reset_code);
    }

    fn send_id(&self) -> StreamId {
        self.send.id
    }
}

impl<B> quic::RecvStream for BidiStream<B> {
    type Buf = Bytes;

    fn poll_data(&mut self, cx: &mut Context<'_>) -> Poll<Result<Option<Bytes>, StreamErrorIncoming>> {
        self.recv.poll_data(cx)
    }

    fn stop_sending(&mut self, error_code: u64) {
        self.recv.stop_sending(error_code);
    }

    fn recv_id(&self) -> StreamId {
        self.recv.id
    }
}

impl<B: Buf> quic::BidiStream<B> for BidiStream<B> {
    type SendStream = SendStream<B>;
    type RecvStream = RecvStream;

    fn split(self) -> (SendStream<B>, RecvStream) {
        (self.send, self.recv)
    }
}
