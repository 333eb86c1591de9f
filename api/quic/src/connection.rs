//! Adapts a quinn connection to the `h3` traits.

use std::{
    future::Future,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll, ready},
};

use bytes::Buf;
use futures::{
    StreamExt as _,
    stream::{self, BoxStream},
};
use h3::{
    error::Code,
    quic::{self, ConnectionErrorIncoming, StreamErrorIncoming, StreamId},
};
use tokio::sync::Mutex;

use crate::{
    error::{connection_lost, stream_lost, varint},
    frames::{FrameBudget, Frames},
    stream::{BidiStream, RecvStream, SendStream, Side, Stops},
};

type Pair = (quinn::SendStream, quinn::RecvStream);
type Opening<T> = Pin<Box<dyn Future<Output = Result<T, quinn::ConnectionError>> + Send + Sync>>;
type IncomingStreams<T> = BoxStream<'static, Result<T, quinn::ConnectionError>>;

/// A QUIC connection for [`h3::server`] or [`h3::client`].
pub struct Connection {
    opener: Opener,
    requests: IncomingStreams<Pair>,
    unidirectional: IncomingStreams<quinn::RecvStream>,
    stops: Stops,
}

/// Opens streams on a connection.
pub struct Opener {
    connection: quinn::Connection,
    side: Side,
    budget: Arc<FrameBudget>,
    /// Orders the requests that wait for a stream. In quinn, new requests can overtake them without end.
    queue: Arc<Mutex<()>>,
    opening_bidi: Option<Opening<Pair>>,
    opening_uni: Option<Opening<quinn::SendStream>>,
}

impl Connection {
    /// Wraps a connection. `head_bytes_max` limits each non-DATA frame, and the total of all incomplete ones. That
    /// bounds the memory of headers before they are parsed.
    #[must_use]
    pub fn new(connection: quinn::Connection, side: Side, head_bytes_max: usize) -> Self {
        // Boxed once for all incoming streams, so that the accept future survives between polls.
        let requests = stream::unfold(connection.clone(), |connection| async {
            Some((connection.accept_bi().await, connection))
        });
        let unidirectional = stream::unfold(connection.clone(), |connection| async {
            Some((connection.accept_uni().await, connection))
        });
        Self {
            requests: requests.boxed(),
            unidirectional: unidirectional.boxed(),
            stops: Stops(Arc::default()),
            opener: Opener {
                connection,
                side,
                budget: FrameBudget::new(head_bytes_max),
                queue: Arc::default(),
                opening_bidi: None,
                opening_uni: None,
            },
        }
    }

    /// Returns the cancellation signals of this connection's streams.
    #[must_use]
    pub fn stops(&self) -> Stops {
        self.stops.clone()
    }
}

/// Converts an item of an accept stream, which never ends by itself.
fn convert_accepted<T>(next: Option<Result<T, quinn::ConnectionError>>) -> Result<T, ConnectionErrorIncoming> {
    match next {
        Some(Ok(stream)) => Ok(stream),
        Some(Err(error)) => Err(connection_lost(error)),
        None => Err(ConnectionErrorIncoming::InternalError(
            "the stream of incoming streams has ended".into(),
        )),
    }
}

/// Converts a stream id to `h3`'s type. Both have 62 bits.
fn id(stream: quinn::StreamId) -> Result<StreamId, ConnectionErrorIncoming> {
    StreamId::try_from(quinn::VarInt::from(stream).into_inner())
        .map_err(|_| ConnectionErrorIncoming::InternalError("a stream id is out of range".into()))
}

fn opened_id(stream: quinn::StreamId) -> Result<StreamId, StreamErrorIncoming> {
    id(stream).map_err(|connection_error| StreamErrorIncoming::ConnectionErrorIncoming { connection_error })
}

impl<B: Buf> quic::Connection<B> for Connection {
    type RecvStream = RecvStream;
    type OpenStreams = Opener;

    fn poll_accept_recv(&mut self, cx: &mut Context<'_>) -> Poll<Result<RecvStream, ConnectionErrorIncoming>> {
        let stream = convert_accepted(ready!(self.unidirectional.poll_next_unpin(cx)))?;
        let id = id(stream.id())?;
        let frames = Frames::of_unidirectional(&self.opener.budget);
        Poll::Ready(Ok(RecvStream::new(stream, id, self.opener.side, frames)))
    }

    fn poll_accept_bidi(&mut self, cx: &mut Context<'_>) -> Poll<Result<BidiStream<B>, ConnectionErrorIncoming>> {
        let (send, recv) = convert_accepted(ready!(self.requests.poll_next_unpin(cx)))?;
        let id = id(send.id())?;
        let stopped = send.stopped();
        let stopped = Box::pin(async move {
            // Stopped, fully received or disconnected: in each case the peer expects no more data.
            let _ = stopped.await;
        });
        self.stops.0.0.lock().insert(id, stopped);
        let send = SendStream::new(send, id, self.opener.side, Some(Arc::clone(&self.stops.0)));
        let frames = Frames::of_request(&self.opener.budget);
        let recv = RecvStream::new(recv, id, self.opener.side, frames);
        Poll::Ready(Ok(BidiStream::new(send, recv)))
    }

    fn opener(&self) -> Opener {
        self.opener.clone()
    }
}

impl<B: Buf> quic::OpenStreams<B> for Connection {
    type BidiStream = BidiStream<B>;
    type SendStream = SendStream<B>;

    fn poll_open_bidi(&mut self, cx: &mut Context<'_>) -> Poll<Result<BidiStream<B>, StreamErrorIncoming>> {
        self.opener.poll_open_bidi(cx)
    }

    fn poll_open_send(&mut self, cx: &mut Context<'_>) -> Poll<Result<SendStream<B>, StreamErrorIncoming>> {
        self.opener.poll_open_send(cx)
    }

    fn close(&mut self, code: Code, reason: &[u8]) {
        quic::OpenStreams::<B>::close(&mut self.opener, code, reason);
    }
}

impl<B: Buf> quic::OpenStreams<B> for Opener {
    type BidiStream = BidiStream<B>;
    type SendStream = SendStream<B>;

    fn poll_open_bidi(&mut self, cx: &mut Context<'_>) -> Poll<Result<BidiStream<B>, StreamErrorIncoming>> {
        let opening = self.opening_bidi.get_or_insert_with(|| {
            let (connection, queue) = (self.connection.clone(), Arc::clone(&self.queue));
            Box::pin(async move {
                let _first = queue.lock().await;
                connection.open_bi().await
            })
        });
        let opened = ready!(opening.as_mut().poll(cx));
        self.opening_bidi = None;
        let (send, recv) = opened.map_err(stream_lost)?;
        let id = opened_id(send.id())?;
        let send = SendStream::new(send, id, self.side, None);
        let recv = RecvStream::new(recv, id, self.side, Frames::of_request(&self.budget));
        Poll::Ready(Ok(BidiStream::new(send, recv)))
    }

    fn poll_open_send(&mut self, cx: &mut Context<'_>) -> Poll<Result<SendStream<B>, StreamErrorIncoming>> {
        let connection = &self.connection;
        let opening = self.opening_uni.get_or_insert_with(|| {
            let connection = connection.clone();
            Box::pin(async move { connection.open_uni().await })
        });
        let opened = ready!(opening.as_mut().poll(cx));
        self.opening_uni = None;
        let send = opened.map_err(stream_lost)?;
        let id = opened_id(send.id())?;
        Poll::Ready(Ok(SendStream::new(send, id, self.side, None)))
    }

    fn close(&mut self, code: Code, reason: &[u8]) {
        self.connection.close(varint(code.value()), reason);
    }
}

impl Clone for Opener {
    fn clone(&self) -> Self {
        Self {
            connection: self.connection.clone(),
            side: self.side,
            budget: Arc::clone(&self.budget),
            queue: Arc::clone(&self.queue),
            opening_bidi: None,
            opening_uni: None,
        }
    }
}
