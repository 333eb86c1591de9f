//! The end of a connection, with the impairments of the link that it receives over.

use std::{
    collections::VecDeque,
    io,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll, ready},
    time::Duration,
};

use bytes::Bytes;
use futures::task::AtomicWaker;
use tokio::{
    io::{AsyncRead, AsyncWrite, ReadBuf},
    time::{Sleep, sleep},
};

use super::SharedLink;
use crate::world::clock;

/// Longer messages are held and lost in pieces of this size.
const MESSAGE_BYTES_MAX: usize = 16 << 10;

/// Data that has crossed the network, but not yet reached the reader.
struct Message {
    /// Empty for the end of the stream.
    bytes: Bytes,
    arrived: Duration,
    was_held: bool,
    retransmission: Option<Pin<Box<Sleep>>>,
}

/// A stream whose incoming messages can be held or lost, and which can be reset. It never reorders bytes.
pub struct ImpairedStream<S> {
    stream: S,
    link: SharedLink,
    /// The link's number of resets when the connection was opened.
    resets_before: u64,
    is_reset: bool,
    reader: Arc<AtomicWaker>,
    queue: VecDeque<Message>,
}

impl<S> ImpairedStream<S> {
    pub(super) fn new(stream: S, link: SharedLink) -> Self {
        let reader = Arc::default();
        let mut state = link.lock();
        state.readers.retain(|reader| reader.strong_count() > 0);
        state.readers.push(Arc::downgrade(&reader));
        let resets_before = state.resets;
        drop(state);
        Self {
            stream,
            link,
            resets_before,
            is_reset: false,
            reader,
            queue: VecDeque::new(),
        }
    }

    fn check_reset(&mut self) -> io::Result<()> {
        let mut link = self.link.lock();
        if link.resets == self.resets_before {
            return Ok(());
        }
        link.effects.reset += u64::from(!std::mem::replace(&mut self.is_reset, true));
        Err(io::ErrorKind::ConnectionReset.into())
    }
}

impl<S: AsyncRead + Unpin> ImpairedStream<S> {
    /// Moves all that has arrived into the queue.
    fn receive(&mut self, cx: &mut Context<'_>) {
        let mut space = [0; MESSAGE_BYTES_MAX];
        while self.queue.back().is_none_or(|last| !last.bytes.is_empty()) {
            let mut buf = ReadBuf::new(&mut space);
            // An error is queued as the end of the stream. The stream repeats it when the reader gets there.
            if Pin::new(&mut self.stream).poll_read(cx, &mut buf).is_pending() {
                return;
            }
            let (mut link, arrived) = (self.link.lock(), clock::now());
            self.queue.push_back(Message {
                bytes: Bytes::copy_from_slice(buf.filled()),
                arrived,
                was_held: link.holds(arrived),
                retransmission: link.draw_loss().map(|delay| Box::pin(sleep(delay))),
            });
        }
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for ImpairedStream<S> {
    fn poll_read(self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        this.reader.register(cx.waker());
        this.check_reset()?;
        if this.queue.is_empty() && this.link.lock().is_healthy() {
            return Pin::new(&mut this.stream).poll_read(cx, buf);
        }
        this.receive(cx);
        let mut link = this.link.lock();
        let Some(message) = this.queue.front_mut().filter(|next| !link.holds(next.arrived)) else {
            return Poll::Pending;
        };
        if let Some(retransmission) = &mut message.retransmission {
            ready!(retransmission.as_mut().poll(cx));
        }
        if message.bytes.is_empty() {
            return Pin::new(&mut this.stream).poll_read(cx, buf);
        }
        buf.put_slice(&message.bytes.split_to(message.bytes.len().min(buf.remaining())));
        if message.bytes.is_empty() {
            link.effects.late += u64::from(message.was_held);
            this.queue.pop_front();
        }
        Poll::Ready(Ok(()))
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for ImpairedStream<S> {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
        self.check_reset()?;
        Pin::new(&mut self.stream).poll_write(cx, buf)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}
