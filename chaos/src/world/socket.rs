//! The two ends of a simulated TCP connection.

use std::{
    collections::VecDeque,
    io,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll, Waker, ready},
    time::Duration,
};

use bytes::BytesMut;
use parking_lot::Mutex;
use tokio::{
    io::{AsyncRead, AsyncWrite, ReadBuf},
    time::{Sleep, sleep},
};

use super::clock;

/// A limit for large writes, in bytes per second. Heartbeats and votes are small, so they are not delayed.
pub(crate) type Bandwidth = Arc<Mutex<Option<u64>>>;

/// Under a limit, larger writes are sent in pieces of this size.
const PIECE_BYTES: usize = 1 << 10;

/// One direction of a connection.
#[derive(Default)]
pub(crate) struct Pipe {
    /// Segments with the time of their sending. `None` ends the stream.
    in_flight: VecDeque<(Duration, Option<Vec<u8>>)>,
    received: BytesMut,
    has_ended: bool,
    reader: Option<Waker>,
}

impl Pipe {
    pub fn is_sending(&self) -> bool {
        !self.in_flight.is_empty()
    }

    pub fn has_ended(&self) -> bool {
        self.has_ended
    }

    /// Passes the segments that were sent up to this time to the reader.
    pub fn deliver(&mut self, sent_by: Duration) {
        let due = self.in_flight.partition_point(|(sent, _)| *sent <= sent_by);
        for (_, segment) in self.in_flight.drain(..due) {
            match segment {
                Some(bytes) => self.received.extend_from_slice(&bytes),
                None => self.has_ended = true,
            }
        }
        if let Some(reader) = self.reader.take_if(|_| due > 0) {
            reader.wake();
        }
    }

    /// Drops the data in flight, but not the end of the stream.
    pub fn lose_data(&mut self) {
        self.in_flight.retain(|(_, segment)| segment.is_none());
    }

    /// Ends the stream at once. The data in flight is lost.
    pub fn break_off(&mut self) {
        self.in_flight.clear();
        self.has_ended = true;
        if let Some(reader) = self.reader.take() {
            reader.wake();
        }
    }

    fn send(&mut self, segment: Option<Vec<u8>>) {
        self.in_flight.push_back((clock::now(), segment));
    }
}

pub(crate) struct Socket {
    incoming: Arc<Mutex<Pipe>>,
    pub outgoing: Arc<Mutex<Pipe>>,
    bandwidth: Bandwidth,
    /// The delay for the last piece, while it lasts.
    busy: Option<Pin<Box<Sleep>>>,
}

impl Socket {
    /// Returns the client's end, which writes under this limit, and the server's end.
    pub fn pair(bandwidth: Bandwidth) -> [Self; 2] {
        let (there, back) = (Arc::default(), Arc::default());
        [(&there, &back, bandwidth), (&back, &there, Arc::default())].map(|(outgoing, incoming, bandwidth)| Self {
            bandwidth,
            busy: None,
            incoming: Arc::clone(incoming),
            outgoing: Arc::clone(outgoing),
        })
    }
}

impl Drop for Socket {
    fn drop(&mut self) {
        self.outgoing.lock().send(None);
    }
}

impl AsyncRead for Socket {
    fn poll_read(self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let mut pipe = self.incoming.lock();
        if pipe.received.is_empty() && !pipe.has_ended {
            pipe.reader = Some(cx.waker().clone());
            return Poll::Pending;
        }
        let count = pipe.received.len().min(buf.remaining());
        buf.put_slice(&pipe.received.split_to(count));
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for Socket {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, mut buf: &[u8]) -> Poll<io::Result<usize>> {
        if let Some(busy) = &mut self.busy {
            ready!(busy.as_mut().poll(cx));
        }
        let limit = self.bandwidth.lock().filter(|_| buf.len() > PIECE_BYTES);
        self.busy = limit.map(|bytes_per_s| {
            buf = &buf[..PIECE_BYTES];
            Box::pin(sleep(Duration::from_micros(
                PIECE_BYTES as u64 * 1_000_000 / bytes_per_s,
            )))
        });
        self.outgoing.lock().send(Some(buf.to_vec()));
        Poll::Ready(Ok(buf.len()))
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.outgoing.lock().send(None);
        Poll::Ready(Ok(()))
    }
}
