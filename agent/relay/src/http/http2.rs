//! An HTTP/2 client on which no call waits for another. hyper's client hides the server's limit of streams.

use std::{
    future::poll_fn,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll, Waker, ready},
};

use bytes::Bytes;
use h2::{
    Reason, RecvStream, SendStream,
    client::{Builder, SendRequest},
};
use http::{Request, Response, request::Parts};
use http_body::{Body, Frame};
use parking_lot::Mutex;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio_util::task::AbortOnDropHandle;

use super::{BoxError, contact::Contacts, pool::Pool, replay::Attempt};

/// The data that one paused stream keeps in memory, on each of its connections.
pub(super) const STREAM_BYTES_MAX: u32 = 128 * 1024;
/// The protocol's largest window, so that only those of the streams apply.
const CONNECTION_WINDOW: u32 = (1 << 31) - 1;

/// Connections that each carry a limited number of calls.
pub(super) struct Connections {
    pool: Arc<Pool<Arc<Connection>>>,
    calls_max: usize,
}

struct Connection {
    address: String,
    state: Mutex<State>,
}

struct State {
    sender: SendRequest<Bytes>,
    calls: usize,
    /// True while it is out of the pool, until one of its calls ends.
    is_full: bool,
}

/// The room for one call on a connection.
pub(super) struct Seat {
    connection: Arc<Connection>,
    pool: Arc<Pool<Arc<Connection>>>,
}

/// A response's body.
pub(crate) struct Download {
    stream: RecvStream,
    _upload: Option<AbortOnDropHandle<()>>,
    _seat: Seat,
}

impl Connections {
    pub fn new(calls_max: usize) -> Self {
        Self {
            pool: Pool::new(),
            calls_max,
        }
    }

    /// Returns a seat on an open connection.
    pub fn find(&self, address: &str) -> Option<Seat> {
        let is_open = |connection: &Arc<Connection>| {
            let sender = &mut connection.state.lock().sender;
            matches!(
                sender.poll_ready(&mut Context::from_waker(Waker::noop())),
                Poll::Ready(Ok(()))
            )
        };
        let connection = std::iter::from_fn(|| self.pool.take(address)).find(is_open)?;
        Some(self.seat_on(connection))
    }

    /// Returns the first seat on a new connection. That has no other until the server has stated its limit.
    pub async fn open(
        &self,
        address: &str,
        stream: impl AsyncRead + AsyncWrite + Unpin + Send + 'static,
        contacts: &Contacts,
    ) -> Result<Seat, h2::Error> {
        let handshake = Builder::new()
            .enable_push(false)
            .initial_max_send_streams(1)
            .initial_window_size(STREAM_BYTES_MAX)
            .initial_connection_window_size(CONNECTION_WINDOW)
            .max_send_buffer_size(STREAM_BYTES_MAX as usize)
            .max_header_list_size(STREAM_BYTES_MAX)
            // Data that crosses a cancellation counts as the server's error, and the 1,025th would end all other calls.
            .max_local_error_reset_streams(None)
            .handshake(stream);
        let (sender, connection) = handshake.await?;
        contacts.spawn_connection(address, connection);
        Ok(self.seat_on(Arc::new(Connection {
            address: address.to_owned(),
            state: Mutex::new(State {
                sender,
                calls: 0,
                is_full: false,
            }),
        })))
    }

    fn seat_on(&self, connection: Arc<Connection>) -> Seat {
        let mut state = connection.state.lock();
        state.calls += 1;
        state.is_full = state.calls >= self.calls_max.min(state.sender.current_max_send_streams());
        if !state.is_full {
            self.pool.put(&connection.address, Arc::clone(&connection));
        }
        drop(state);
        Seat {
            connection,
            pool: Arc::clone(&self.pool),
        }
    }
}

impl Seat {
    pub async fn send(self, head: Parts, mut body: Attempt) -> Result<Response<Download>, h2::Error> {
        // A sender remembers a stream that waits for its turn, and would refuse the next.
        let mut sender = self.connection.state.lock().sender.clone();
        let (response, mut stream) = sender.send_request(Request::from_parts(head, ()), body.is_end_stream())?;
        let mut upload = None;
        if let Some(whole) = body.take_whole() {
            stream.send_data(whole, true).ok();
        } else if !body.is_end_stream() {
            upload = Some(AbortOnDropHandle::new(tokio::spawn(async move {
                if poll_fn(|cx| poll_upload(&mut body, &mut stream, cx)).await.is_err() {
                    stream.send_reset(Reason::CANCEL);
                }
            })));
        }
        Ok(response.await?.map(|stream| Download {
            stream,
            _upload: upload,
            _seat: self,
        }))
    }
}

impl Drop for Seat {
    fn drop(&mut self) {
        let mut state = self.connection.state.lock();
        state.calls -= 1;
        if std::mem::take(&mut state.is_full) {
            self.pool.put(&self.connection.address, Arc::clone(&self.connection));
        }
    }
}

/// Passes a body on as fast as the server takes it, until that ends the stream.
fn poll_upload(body: &mut Attempt, to: &mut SendStream<Bytes>, cx: &mut Context<'_>) -> Poll<Result<(), BoxError>> {
    while to.poll_reset(cx).is_pending() {
        to.reserve_capacity(1);
        while to.capacity() == 0 {
            let Some(Ok(_)) = ready!(to.poll_capacity(cx)) else {
                return Poll::Ready(Ok(()));
            };
        }
        match ready!(Pin::new(&mut *body).poll_frame(cx))
            .transpose()?
            .map(Frame::into_data)
        {
            // The receiver takes a hundred empty frames on one connection for an attack, unless they end their streams.
            Some(Ok(data)) if data.is_empty() && !body.is_end_stream() => {}
            Some(Ok(data)) => to.send_data(data, body.is_end_stream())?,
            Some(Err(frame)) => to.send_trailers(frame.into_trailers().unwrap_or_default())?,
            None => to.send_data(Bytes::new(), true)?,
        }
        if body.is_end_stream() {
            break;
        }
    }
    Poll::Ready(Ok(()))
}

impl Body for Download {
    type Data = Bytes;
    type Error = h2::Error;

    fn poll_frame(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, h2::Error>>> {
        Poll::Ready(match ready!(self.stream.poll_data(cx)).transpose()? {
            Some(data) => {
                self.stream.flow_control().release_capacity(data.len()).ok();
                Some(Ok(Frame::data(data)))
            }
            None => ready!(self.stream.poll_trailers(cx))?.map(Frame::trailers).map(Ok),
        })
    }

    fn is_end_stream(&self) -> bool {
        self.stream.is_end_stream()
    }
}

/// Returns the reason, if the server has reset the call's stream.
pub(super) fn reset_of(error: &h2::Error) -> Option<Reason> {
    error.reason().filter(|_| error.is_reset() && error.is_remote())
}

/// Returns true if the server has stated that it will not process the call (RFC 9113, section 8.7).
pub(super) fn is_unprocessed(error: &h2::Error) -> bool {
    (error.is_go_away() && error.is_remote()) || reset_of(error) == Some(Reason::REFUSED_STREAM)
}
