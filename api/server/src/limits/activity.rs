//! Tracks a connection's requests and writes, for the idle and stall timeouts.

use std::{
    collections::BTreeMap,
    io,
    pin::Pin,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
    task::{Context, Poll},
};

use parking_lot::Mutex;
use raft::env::BoxStream;
use tokio::{
    io::{AsyncRead, AsyncWrite, ReadBuf},
    time::Instant,
};

/// The requests and pending writes of one connection.
pub(crate) struct Activity {
    requests: AtomicUsize,
    /// The time at which the last request ended.
    last_request_end: Mutex<Instant>,
    /// The time since which the stream has accepted no writes.
    blocked_since: Mutex<Option<Instant>>,
    unwritten: Mutex<WriteBacklog>,
}

/// Response chunks handed to HTTP but not yet written, because the client's window is closed or its stream is blocked.
#[derive(Default)]
struct WriteBacklog {
    next: u64,
    /// The time of each chunk's last progress.
    last_progress: BTreeMap<u64, Instant>,
}

/// Marks a connection as busy until it is dropped.
pub(crate) struct ActivityGuard(Arc<Activity>);

/// Tracks one unwritten response chunk until it is dropped.
pub(crate) struct WriteGuard {
    activity: Arc<Activity>,
    chunk: u64,
}

impl Activity {
    pub(crate) fn new() -> Arc<Self> {
        Arc::new(Self {
            requests: AtomicUsize::new(0),
            last_request_end: Mutex::new(Instant::now()),
            blocked_since: Mutex::new(None),
            unwritten: Mutex::default(),
        })
    }

    /// Marks the start of a request.
    pub(crate) fn begin(self: &Arc<Self>) -> ActivityGuard {
        self.requests.fetch_add(1, Ordering::Relaxed);
        ActivityGuard(Arc::clone(self))
    }

    /// Returns the number of requests in flight.
    pub(crate) fn in_flight(&self) -> usize {
        self.requests.load(Ordering::Relaxed)
    }

    /// Returns the time since which no request has been in flight.
    pub(crate) fn idle_since(&self) -> Option<Instant> {
        (self.requests.load(Ordering::Relaxed) == 0).then(|| *self.last_request_end.lock())
    }

    /// Returns the time since which a pending write has made no progress.
    pub(crate) fn stalled_since(&self) -> Option<Instant> {
        let blocked = *self.blocked_since.lock();
        let chunk = self.unwritten.lock().last_progress.values().min().copied();
        blocked.into_iter().chain(chunk).min()
    }

    fn record_write<T>(&self, outcome: Poll<T>) -> Poll<T> {
        let mut blocked = self.blocked_since.lock();
        match &outcome {
            Poll::Ready(_) => *blocked = None,
            Poll::Pending => {
                blocked.get_or_insert_with(Instant::now);
            }
        }
        outcome
    }
}

impl ActivityGuard {
    /// Starts tracking a response chunk.
    pub(crate) fn track_write(&self) -> WriteGuard {
        let mut unwritten = self.0.unwritten.lock();
        let chunk = unwritten.next;
        unwritten.next += 1;
        unwritten.last_progress.insert(chunk, Instant::now());
        WriteGuard {
            activity: Arc::clone(&self.0),
            chunk,
        }
    }
}

impl WriteGuard {
    /// Records that part of the chunk was written.
    pub(crate) fn record_progress(&self) {
        if let Some(moved) = self.activity.unwritten.lock().last_progress.get_mut(&self.chunk) {
            *moved = Instant::now();
        }
    }
}

impl Drop for WriteGuard {
    fn drop(&mut self) {
        self.activity.unwritten.lock().last_progress.remove(&self.chunk);
    }
}

impl Drop for ActivityGuard {
    fn drop(&mut self) {
        *self.0.last_request_end.lock() = Instant::now();
        self.0.requests.fetch_sub(1, Ordering::Relaxed);
    }
}

/// A stream that records when its writes block.
pub(crate) struct MonitoredStream {
    stream: BoxStream,
    activity: Arc<Activity>,
}

impl MonitoredStream {
    pub(crate) fn new(stream: BoxStream, activity: Arc<Activity>) -> Self {
        Self { stream, activity }
    }
}

impl AsyncRead for MonitoredStream {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_read(cx, buf)
    }
}

impl AsyncWrite for MonitoredStream {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        let outcome = Pin::new(&mut self.stream).poll_write(cx, bytes);
        self.activity.record_write(outcome)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let outcome = Pin::new(&mut self.stream).poll_write_vectored(cx, bytes);
        self.activity.record_write(outcome)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let outcome = Pin::new(&mut self.stream).poll_flush(cx);
        self.activity.record_write(outcome)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let outcome = Pin::new(&mut self.stream).poll_shutdown(cx);
        self.activity.record_write(outcome)
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use tokio::io::AsyncWriteExt;

    #[tokio::test(start_paused = true)]
    async fn chunk_without_progress_is_reported_as_stalled() {
        let activity = Activity::new();
        let began = Instant::now();
        let busy = activity.begin();
        assert!(activity.idle_since().is_none() && activity.stalled_since().is_none());
        let (one, two) = (busy.track_write(), busy.track_write());
        tokio::time::advance(Duration::from_secs(5)).await;
        one.record_progress();
        assert_eq!(activity.stalled_since(), Some(began));
        drop(two);
        assert_eq!(activity.stalled_since(), Some(began + Duration::from_secs(5)));
        drop(one);
        assert!(activity.stalled_since().is_none());
        drop(busy);
        assert_eq!(activity.idle_since(), Some(Instant::now()));
    }

    #[tokio::test(start_paused = true)]
    async fn blocked_stream_is_reported_as_stalled() {
        let activity = Activity::new();
        let (near, _far) = tokio::io::duplex(8);
        let mut watched = MonitoredStream::new(Box::new(near), Arc::clone(&activity));
        watched.write_all(b"12345678").await.unwrap();
        assert!(activity.stalled_since().is_none());
        let write = tokio::time::timeout(Duration::from_secs(1), watched.write_all(b"9")).await;
        assert!(write.is_err());
        assert_eq!(activity.stalled_since(), Some(Instant::now() - Duration::from_secs(1)));
    }
}
