//! The server end of a connection: accepts requests, and shuts down gracefully so that the client knows which were
//! accepted.

use std::future::poll_fn;

use bytes::Buf;
use h3::{
    error::{Code, ConnectionError},
    frame::FrameStream,
    quic::{RecvStream as _, SendStream as _, StreamId},
    server::RequestResolver,
    stream::BufRecvStream,
};

use crate::{Connection, Stops};

/// The highest possible request stream id (RFC 9114 §5.2).
const LAST_ID: u64 = (1 << 62) - 4;
/// Distance between request stream ids. The ids in between belong to other stream types (RFC 9000 §2.1).
const ID_STEP: u64 = 4;

/// Requests of one client.
///
/// `h3`'s own GOAWAY marks the last accepted request as unprocessed, so clients could send it twice. This type sends
/// the id of the first request that was not accepted.
pub struct Requests<B: Buf> {
    connection: h3::server::Connection<Connection, B>,
    stops: Stops,
    /// The id in the last GOAWAY.
    announced: Option<StreamId>,
    /// The id of the first request that has not been accepted.
    next: u64,
    /// Requests from this id on are rejected.
    end: Option<u64>,
}

impl<B: Buf> Requests<B> {
    /// Starts HTTP/3 on an accepted connection. `head_bytes_max` is the maximum size of a header block.
    ///
    /// # Errors
    /// The connection was lost.
    pub async fn begin(connection: Connection, head_bytes_max: u64) -> Result<Self, ConnectionError> {
        let stops = connection.stops();
        let mut builder = h3::server::builder();
        builder.max_field_section_size(head_bytes_max).send_grease(false);
        Ok(Self {
            connection: builder.build(connection).await?,
            stops,
            announced: None,
            next: 0,
            end: None,
        })
    }

    /// Returns the cancellation signals of this connection's requests.
    #[must_use]
    pub fn stops(&self) -> Stops {
        self.stops.clone()
    }

    /// Returns the next request, or `None` once the client has sent GOAWAY and all its requests are finished.
    /// Cancel-safe.
    ///
    /// # Errors
    /// The connection is closed.
    pub async fn next(&mut self) -> Result<Option<RequestResolver<Connection, B>>, ConnectionError> {
        loop {
            let arrived = poll_fn(|cx| self.connection.poll_accept_request_stream(cx)).await?;
            let Some(mut stream) = arrived else { return Ok(None) };
            let id = stream.send_id().into_inner();
            if self.end.is_some_and(|end| id >= end) {
                stream.stop_sending(Code::H3_REQUEST_REJECTED.value());
                stream.reset(Code::H3_REQUEST_REJECTED.value());
                continue;
            }
            self.next = self.next.max(id + ID_STEP);
            let frames = FrameStream::new(BufRecvStream::new(stream));
            return Ok(Some(self.connection.create_resolver(frames)));
        }
    }

    /// Asks the client to send no more requests on this connection. Requests in flight are still accepted.
    ///
    /// # Errors
    /// The connection is closed.
    pub async fn announce_shutdown(&mut self) -> Result<(), ConnectionError> {
        self.go_away(LAST_ID).await
    }

    /// Rejects all further requests, and sends the first rejected id so that the client can retry elsewhere.
    ///
    /// # Errors
    /// The connection is closed.
    pub async fn reject_new_requests(&mut self) -> Result<(), ConnectionError> {
        self.end = Some(self.next);
        self.go_away(self.next).await
    }

    async fn go_away(&mut self, first: u64) -> Result<(), ConnectionError> {
        // Cannot fail, because `first` is a 62-bit stream id.
        let Ok(first) = StreamId::try_from(first) else {
            return Ok(());
        };
        self.connection.inner.shutdown(&mut self.announced, first).await
    }
}
