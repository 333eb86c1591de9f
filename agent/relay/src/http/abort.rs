//! Shows an HTTP/1.0 client that its response has broken off.
//!
//! Such a client knows no chunks, so a response without a length ends with the connection. After an ordinary close,
//! half a response would look complete. nginx is such a client, unless it has `proxy_http_version 1.1`.

use std::{
    io,
    pin::Pin,
    sync::{Arc, OnceLock},
    task::{Context, Poll},
    time::Duration,
};

use http::Version;
use rustix::net::sockopt;
use tokio::{
    io::{AsyncRead, AsyncWrite, ReadBuf},
    net::TcpStream,
};

/// A client's connection. If it speaks HTTP/1.0, and is dropped without a shutdown, it is reset.
pub(super) struct Abortable {
    stream: TcpStream,
    version: Arc<OnceLock<Version>>,
    /// hyper shuts a connection down only after a complete response.
    is_shut_down: bool,
}

impl Abortable {
    pub fn new(stream: TcpStream, version: Arc<OnceLock<Version>>) -> Self {
        Self {
            stream,
            version,
            is_shut_down: false,
        }
    }
}

impl Drop for Abortable {
    fn drop(&mut self) {
        if !self.is_shut_down && self.version.get() == Some(&Version::HTTP_10) {
            sockopt::set_socket_linger(&self.stream, Some(Duration::ZERO)).ok();
        }
    }
}

impl AsyncRead for Abortable {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_read(cx, buffer)
    }
}

impl AsyncWrite for Abortable {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write(cx, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        slices: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write_vectored(cx, slices)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.is_shut_down = true;
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}
