//! Sends the responses that become ready together in one TLS record and one system call.

use std::{
    future::poll_fn,
    io,
    pin::{Pin, pin},
    task::{Context, Poll},
};

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use crate::limits::activity::Activity;

/// Drives a connection. If it has several requests in flight, each wake-up first yields to the other ready tasks.
///
/// Tokio runs a task right after the one that woke it. Without the yield, every response would be written alone.
pub(super) async fn drive<F: Future>(connection: F, activity: &Activity) -> F::Output {
    let (mut connection, mut has_yielded) = (pin!(connection), false);
    poll_fn(|cx| {
        if !std::mem::take(&mut has_yielded) && activity.in_flight() > 1 {
            has_yielded = true;
            cx.waker().wake_by_ref();
            return Poll::Pending;
        }
        connection.as_mut().poll(cx)
    })
    .await
}

/// A stream that makes h2 copy response bodies of up to 1 KiB into its buffer.
///
/// h2 flushes after every body that it does not copy. It chooses the limit once, before its first write: 256 bytes if the
/// stream has vectored writes, otherwise 1 KiB. Larger bodies still leave in vectored writes.
pub(super) struct CopySmallBodies<S> {
    stream: S,
    has_written: bool,
}

impl<S> CopySmallBodies<S> {
    pub(super) fn new(stream: S) -> Self {
        Self {
            stream,
            has_written: false,
        }
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for CopySmallBodies<S> {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_read(cx, buf)
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for CopySmallBodies<S> {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        self.has_written = true;
        Pin::new(&mut self.stream).poll_write(cx, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write_vectored(cx, bytes)
    }

    fn is_write_vectored(&self) -> bool {
        self.has_written && self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}

#[cfg(test)]
mod tests;
