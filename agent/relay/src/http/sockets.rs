//! The process's budget of sockets for requests. Without it, a crowd of clients would leave none for heartbeats.

use std::{
    io,
    mem::MaybeUninit,
    os::fd::AsFd,
    pin::Pin,
    sync::{
        LazyLock,
        atomic::{AtomicU64, Ordering},
    },
    task::{Context, Poll},
    time::Duration,
};

use rustix::{
    net::sockopt,
    process::{Resource, getrlimit},
};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use super::empty_data::EmptyData;

/// Descriptors for the mesh's connections, health checks, hooks and files.
const RESERVED: u64 = 128;
/// Up to this size, a copy and `send` cost less than `writev`.
const JOINED_BYTES_MAX: usize = 2_048;
const KEEP_ALIVE_EVERY: Duration = Duration::from_secs(30);

static BUDGET: LazyLock<u64> = LazyLock::new(|| {
    let limit = getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX);
    limit.saturating_sub(RESERVED).max(limit / 2)
});
static OPEN: AtomicU64 = AtomicU64::new(0);

/// Takes a socket for one purpose, if that has any left.
pub(crate) type Take = fn() -> Option<Socket>;

/// One socket of the budget, until this is dropped.
pub struct Socket(());

impl Socket {
    /// Leaves a quarter of the budget, so that the accepted requests can be passed on.
    pub fn incoming() -> Option<Self> {
        Self::below(*BUDGET / 4 * 3)
    }

    pub(crate) fn outgoing() -> Option<Self> {
        Self::below(*BUDGET)
    }

    /// Returns a socket for a health check, a hook or `--admin`. It may be one of half the reserve.
    pub(crate) fn own() -> Option<Self> {
        Self::below(*BUDGET + RESERVED / 2)
    }

    pub(super) fn carry<T>(self, stream: T, empty_data: EmptyData) -> Stream<T> {
        Stream {
            io: stream,
            empty_data,
            _socket: self,
        }
    }

    fn below(limit: u64) -> Option<Self> {
        let (others, socket) = (OPEN.fetch_add(1, Ordering::Relaxed), Self(()));
        (others < limit).then_some(socket)
    }
}

impl Drop for Socket {
    fn drop(&mut self) {
        OPEN.fetch_sub(1, Ordering::Relaxed);
    }
}

/// Makes the kernel end a quiet connection whose other machine has gone. Accepted sockets inherit it.
pub(super) fn keep_alive(socket: &impl AsFd) {
    sockopt::set_socket_keepalive(socket, true).ok();
    sockopt::set_tcp_keepidle(socket, KEEP_ALIVE_EVERY).ok();
    sockopt::set_tcp_keepintvl(socket, KEEP_ALIVE_EVERY).ok();
}

/// A connection, with its part of the budget.
pub(super) struct Stream<T> {
    io: T,
    empty_data: EmptyData,
    _socket: Socket,
}

impl<T: AsyncRead + Unpin> AsyncRead for Stream<T> {
    fn poll_read(self: Pin<&mut Self>, cx: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        this.empty_data.poll_read(&mut this.io, cx, buffer)
    }
}

impl<T: AsyncWrite + Unpin> AsyncWrite for Stream<T> {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.io).poll_write(cx, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        parts: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        if parts.iter().map(|part| part.len()).sum::<usize>() > JOINED_BYTES_MAX {
            return Pin::new(&mut self.io).poll_write_vectored(cx, parts);
        }
        let mut space = [MaybeUninit::uninit(); JOINED_BYTES_MAX];
        let mut joined = ReadBuf::uninit(&mut space);
        parts.iter().for_each(|part| joined.put_slice(part));
        self.poll_write(cx, joined.filled())
    }

    fn is_write_vectored(&self) -> bool {
        self.io.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.io).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.io).poll_shutdown(cx)
    }
}
