//! Counts the writes of an HTTP/2 connection whose responses become ready together.
//!
//! The tests need the multi-thread scheduler, because only it runs a task right after the one that woke it. With one
//! worker, the order of tasks is repeatable.

use std::{
    convert::{Infallible, identity},
    io,
    pin::Pin,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
    task::{Context, Poll},
    time::Duration,
};

use bytes::Bytes;
use http::{Request, Response};
use http_body_util::Full;
use hyper::{body::Incoming, server::conn::http2, service::service_fn};
use hyper_util::rt::{TokioExecutor, TokioIo};
use tokio::{
    io::{AsyncRead, AsyncWrite, DuplexStream, ReadBuf, duplex},
    sync::Barrier,
    time::timeout,
};

use super::{CopySmallBodies, drive};
use crate::limits::activity::Activity;

const REQUESTS: usize = 16;
/// Between h2's two copy limits, 256 bytes and 1 KiB.
const BODY_BYTES: usize = 600;

/// A stream that counts its writes. Like a TLS stream, it reports vectored writes.
struct CountingStream {
    stream: DuplexStream,
    writes: Arc<AtomicUsize>,
}

impl AsyncRead for CountingStream {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_read(cx, buf)
    }
}

impl AsyncWrite for CountingStream {
    fn poll_write(self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        self.poll_write_vectored(cx, &[io::IoSlice::new(bytes)])
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let written = Pin::new(&mut self.stream).poll_write_vectored(cx, bytes);
        if written.is_ready() {
            self.writes.fetch_add(1, Ordering::Relaxed);
        }
        written
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}

#[derive(Clone, Copy)]
enum Polling {
    /// Through [`drive`].
    Yielding,
    /// On every wake-up.
    Direct,
}

/// Serves one connection. Holds the responses until all requests have arrived, and then resets `writes`.
fn spawn_server<S>(stream: S, polling: Polling, writes: Arc<AtomicUsize>)
where
    S: AsyncRead + AsyncWrite + Send + Unpin + 'static,
{
    let activity = Activity::new();
    let service = {
        let (activity, barrier) = (Arc::clone(&activity), Arc::new(Barrier::new(REQUESTS)));
        service_fn(move |_: Request<Incoming>| {
            let (in_flight, barrier, writes) = (activity.begin(), Arc::clone(&barrier), Arc::clone(&writes));
            async move {
                if barrier.wait().await.is_leader() {
                    writes.store(0, Ordering::Relaxed);
                }
                drop(in_flight);
                Ok::<_, Infallible>(Response::new(Full::new(Bytes::from(vec![b'x'; BODY_BYTES]))))
            }
        })
    };
    let connection = http2::Builder::new(TokioExecutor::new()).serve_connection(TokioIo::new(stream), service);
    tokio::spawn(async move {
        match polling {
            Polling::Yielding => drive(connection, &activity).await,
            Polling::Direct => connection.await,
        }
    });
}

/// Sends all requests at once, and reads every response. Returns the value of `writes` before the connection closes.
async fn run_client(stream: DuplexStream, writes: Arc<AtomicUsize>) -> usize {
    let (mut client, connection) = h2::client::handshake(stream).await.unwrap();
    tokio::spawn(connection);
    let mut responses = Vec::new();
    for _ in 0..REQUESTS {
        client = client.ready().await.unwrap();
        let request = Request::get("https://node.test/").body(()).unwrap();
        responses.push(client.send_request(request, true).unwrap().0);
    }
    for response in responses {
        let mut body = response.await.unwrap().into_body();
        let mut received = 0;
        while let Some(chunk) = body.data().await {
            received += chunk.unwrap().len();
        }
        assert_eq!(received, BODY_BYTES);
    }
    writes.load(Ordering::Relaxed)
}

/// Returns the number of writes in which the server sends all responses.
async fn count_writes<S>(wrap: fn(CountingStream) -> S, polling: Polling) -> usize
where
    S: AsyncRead + AsyncWrite + Send + Unpin + 'static,
{
    let (near, far) = duplex(1 << 20);
    let writes = Arc::new(AtomicUsize::new(0));
    let stream = wrap(CountingStream {
        stream: far,
        writes: Arc::clone(&writes),
    });
    spawn_server(stream, polling, Arc::clone(&writes));
    // Spawned, so that the client shares the server's worker thread.
    let client = tokio::spawn(run_client(near, writes));
    timeout(Duration::from_secs(30), client).await.unwrap().unwrap()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn responses_that_are_ready_together_share_writes() {
    let writes = count_writes(CopySmallBodies::new, Polling::Yielding).await;
    assert!((1..=3).contains(&writes), "{writes} writes");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn responses_are_written_separately_without_the_yield() {
    let writes = count_writes(CopySmallBodies::new, Polling::Direct).await;
    assert!(writes >= REQUESTS / 2, "{writes} writes");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn responses_are_written_separately_without_copying_small_bodies() {
    let writes = count_writes(identity, Polling::Yielding).await;
    assert!(writes >= REQUESTS / 2, "{writes} writes");
}
