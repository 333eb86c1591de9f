//! A response's body that a task writes. It is complete only if the task says so.

use std::{
    pin::Pin,
    task::{Context, Poll, ready},
};

use bytes::Bytes;
use http_body::{Body, Frame, SizeHint};
use tokio::sync::{mpsc, oneshot};

use super::BoxError;

/// Enough for the message and the trailers of a gRPC response.
const FRAMES_MAX: usize = 2;

type Ending = Result<(), BoxError>;

/// The writing end. It discards frames once the reader has left or the body is finished.
pub(crate) struct Pipe(Option<(mpsc::Sender<Frame<Bytes>>, oneshot::Sender<Ending>)>);

pub(super) struct PipeBody {
    frames: mpsc::Receiver<Frame<Bytes>>,
    ending: Option<oneshot::Receiver<Ending>>,
    bytes_left: Option<u64>,
}

impl Pipe {
    pub(super) fn new(length: Option<u64>) -> (Self, PipeBody) {
        let ((sender, frames), (end, ending)) = (mpsc::channel(FRAMES_MAX), oneshot::channel());
        (
            Self(Some((sender, end))),
            PipeBody {
                frames,
                ending: Some(ending),
                bytes_left: length,
            },
        )
    }

    /// Resolves once [`Pipe::send`] may be called.
    pub async fn room(&self) {
        if let Some((frames, _)) = &self.0 {
            frames.reserve().await.ok();
        }
    }

    pub fn send(&self, frame: Frame<Bytes>) {
        if let Some((frames, _)) = &self.0 {
            frames.try_send(frame).ok();
        }
    }

    pub async fn closed(&self) {
        if let Some((frames, _)) = &self.0 {
            frames.closed().await;
        }
    }

    pub fn finish(&mut self, ending: Ending) {
        if let Some((_frames, end)) = self.0.take() {
            end.send(ending).ok();
        }
    }
}

impl Body for PipeBody {
    type Data = Bytes;
    type Error = BoxError;

    fn poll_frame(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, BoxError>>> {
        if let Some(frame) = ready!(self.frames.poll_recv(cx)) {
            let length = frame.data_ref().map_or(0, |data| data.len() as u64);
            self.bytes_left = self.bytes_left.map(|left| left.saturating_sub(length));
            return Poll::Ready(Some(Ok(frame)));
        }
        let ending = self.ending.take().map_or(Ok(()), |mut ending| ending.try_recv()?);
        Poll::Ready(ending.err().map(Err))
    }

    fn size_hint(&self) -> SizeHint {
        self.bytes_left.map(SizeHint::with_exact).unwrap_or_default()
    }
}
