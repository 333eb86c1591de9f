//! A connected UDP socket for one connection, which receives ICMP errors.

use std::{
    io,
    net::{SocketAddr, UdpSocket},
    pin::Pin,
    sync::Arc,
    task::{Context, Poll, ready},
};

use quinn::{
    AsyncUdpSocket, UdpPoller,
    udp::{RecvMeta, Transmit, UdpSocketState},
};
use tokio::{io::Interest, sync::watch};

/// A network error reported for a sent datagram.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SocketError {
    /// The UDP port is closed, for example because the server has exited.
    Refused,
    /// There is no route to the address.
    Unreachable,
}

/// A UDP socket connected to one server. Quinn's own socket is unconnected and gets no ICMP errors, so a dead server
/// looks like a slow one. This socket reports such errors, but otherwise treats the datagram as lost, because ICMP is
/// unauthenticated (RFC 9000 §14.2.1).
#[derive(Debug)]
pub(crate) struct ConnectedSocket {
    io: tokio::net::UdpSocket,
    state: UdpSocketState,
    errors: watch::Sender<Option<SocketError>>,
}

impl ConnectedSocket {
    /// Connects to `server`. Must be called inside a tokio runtime.
    pub(crate) fn new(server: SocketAddr) -> io::Result<(Self, watch::Receiver<Option<SocketError>>)> {
        let any: SocketAddr = match server {
            SocketAddr::V4(_) => ([0u8; 4], 0).into(),
            SocketAddr::V6(_) => ([0u16; 8], 0).into(),
        };
        let socket = UdpSocket::bind(any)?;
        socket.connect(server)?;
        let state = UdpSocketState::new((&socket).into())?;
        let (errors, receiver) = watch::channel(None);
        let socket = Self {
            // `UdpSocketState::new` has made it non-blocking.
            io: tokio::net::UdpSocket::from_std(socket)?,
            state,
            errors,
        };
        Ok((socket, receiver))
    }

    /// Collects socket errors while nothing is sent, because they do not wake readers. Never returns.
    pub(crate) async fn collect_errors(&self) {
        loop {
            if self.io.ready(Interest::ERROR).await.is_err() {
                // The runtime shuts down.
                return std::future::pending().await;
            }
            let taken = self.io.try_io(Interest::ERROR, || {
                self.io.take_error()?.ok_or_else(|| io::ErrorKind::WouldBlock.into())
            });
            if let Ok(error) = taken {
                self.publish_error(&error);
            }
        }
    }

    /// Publishes an error if it came from the network, and returns true in that case.
    fn publish_error(&self, error: &io::Error) -> bool {
        let socket_error = match error.kind() {
            io::ErrorKind::ConnectionRefused => SocketError::Refused,
            io::ErrorKind::NetworkUnreachable | io::ErrorKind::HostUnreachable => SocketError::Unreachable,
            _ => return false,
        };
        self.errors.send_replace(Some(socket_error));
        true
    }
}

impl AsyncUdpSocket for ConnectedSocket {
    fn create_io_poller(self: Arc<Self>) -> Pin<Box<dyn UdpPoller>> {
        Box::pin(Writable(self))
    }

    fn try_send(&self, transmit: &Transmit<'_>) -> io::Result<()> {
        let sent = self
            .io
            .try_io(Interest::WRITABLE, || self.state.try_send((&self.io).into(), transmit));
        match sent {
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => Err(error),
            Err(error) => {
                self.publish_error(&error);
                Ok(())
            }
            Ok(()) => Ok(()),
        }
    }

    fn poll_recv(
        &self,
        cx: &mut Context<'_>,
        bufs: &mut [io::IoSliceMut<'_>],
        meta: &mut [RecvMeta],
    ) -> Poll<io::Result<usize>> {
        loop {
            ready!(self.io.poll_recv_ready(cx))?;
            let received = self
                .io
                .try_io(Interest::READABLE, || self.state.recv((&self.io).into(), bufs, meta));
            match received {
                Ok(received) => return Poll::Ready(Ok(received)),
                Err(error) if error.kind() == io::ErrorKind::WouldBlock || self.publish_error(&error) => {}
                Err(error) => return Poll::Ready(Err(error)),
            }
        }
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        self.io.local_addr()
    }

    fn max_transmit_segments(&self) -> usize {
        self.state.max_gso_segments()
    }

    fn max_receive_segments(&self) -> usize {
        self.state.gro_segments()
    }

    fn may_fragment(&self) -> bool {
        self.state.may_fragment()
    }
}

/// The socket has one connection, so at most one task waits to send.
#[derive(Debug)]
struct Writable(Arc<ConnectedSocket>);

impl UdpPoller for Writable {
    fn poll_writable(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.0.io.poll_send_ready(cx)
    }
}
