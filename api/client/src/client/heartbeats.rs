//! Sends a peer's heartbeats over one stream, if the node offers that. It halves their cost on both sides.
//!
//! A lease counts from the send time of its heartbeat, so a response must never be taken for that of a later one.
//! Therefore an attempt takes the stream, and only one that got its response puts it back.

use bytes::Bytes;
use futures::channel::mpsc;
use http::uri::PathAndQuery;
use proto::{codec::Codec, methods::HEARTBEAT_STREAM_PATH};
use tonic::{Extensions, Request, Response, Status, Streaming, client::Grpc};

use crate::{Answer, Meta, pool::Connection};

/// A connection on which a node has offered a stream.
pub(super) struct Offer {
    pub(super) connection: Connection,
    /// The stream, and the metadata of its first response.
    pub(super) open: Option<(HeartbeatStream, Meta)>,
}

pub(super) struct HeartbeatStream {
    requests: mpsc::Sender<Bytes>,
    responses: Streaming<Bytes>,
}

impl Offer {
    /// Sends a heartbeat over the open stream. Returns `None` if there is none, or it has ended. A new call then finds the cause.
    pub(super) async fn exchange(&mut self, request: &Bytes) -> Option<Answer<Bytes>> {
        let (stream, meta) = self.open.as_mut()?;
        stream.requests.try_send(request.clone()).ok()?;
        let message = stream.responses.message().await.ok()??;
        let meta = meta.clone();
        Some(Answer { message, meta })
    }
}

impl HeartbeatStream {
    /// Opens a stream with its first heartbeat, and returns the response to that.
    pub(super) async fn open(
        grpc: &mut Grpc<Connection>,
        request: Request<Bytes>,
    ) -> Result<(Response<Bytes>, Self), Status> {
        let (mut metadata, extensions, first) = request.into_parts();
        // It would limit the whole stream.
        metadata.remove("grpc-timeout");
        let (mut requests, body) = mpsc::channel(0);
        requests
            .try_send(first)
            .map_err(|error| Status::internal(error.to_string()))?;
        let (request, path) = (
            Request::from_parts(metadata, extensions, body),
            PathAndQuery::from_static(HEARTBEAT_STREAM_PATH),
        );
        let opened = grpc.streaming(request, path, Codec::<Bytes, Bytes>::default()).await?;
        let (metadata, mut responses, _) = opened.into_parts();
        let message = responses.message().await?;
        let message = message.ok_or_else(|| Status::unavailable("the stream ended without a response"))?;
        let response = Response::from_parts(metadata, message, Extensions::new());
        Ok((response, Self { requests, responses }))
    }
}
