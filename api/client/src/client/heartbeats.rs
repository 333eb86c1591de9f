//! Sends a peer's heartbeats over one stream, if the node offers that. It halves their cost on both sides.
//!
//! A lease counts from the send time of its heartbeat, so a response must never be taken for that of a later one.
//! Therefore an attempt takes the stream, and only one that got its response puts it back.

use bytes::Bytes;
use futures::channel::mpsc;
use http::uri::PathAndQuery;
use proto::{codec::Codec, methods::HEARTBEAT_STREAM_PATH, names};
use tonic::{Extensions, Request, Response, Status, Streaming, client::Grpc, metadata::MetadataMap};

use crate::{
    Answer, Meta,
    pool::{Connection, ConnectionId},
};

/// A peer's stream, and the connections on which it may open one.
#[derive(Default)]
pub(super) struct Heartbeats {
    /// Followers offer streams too, so that a new leader needs only one call from each peer.
    offers: Vec<ConnectionId>,
    /// The stream, while no attempt uses it.
    pub(super) open: Option<OpenStream>,
}

pub(super) struct OpenStream {
    pub(super) connection: ConnectionId,
    pub(super) stream: HeartbeatStream,
    /// The metadata of the first response.
    pub(super) meta: Meta,
}

pub(super) struct HeartbeatStream {
    requests: mpsc::Sender<Bytes>,
    responses: Streaming<Bytes>,
}

impl Heartbeats {
    /// Records the offer of a response, if it has one.
    pub(super) fn learn_offer(&mut self, connection: &Connection, response: &MetadataMap) {
        if response.contains_key(names::STREAM) {
            let id = connection.id();
            self.offers.retain(|offer| !offer.is_dropped() && *offer != id);
            self.offers.push(id);
        }
    }

    /// Returns true if a stream was offered. The offer is used up, so a stream without a response is followed by a single call.
    pub(super) fn take_offer(&mut self, connection: &Connection) -> bool {
        let id = connection.id();
        self.offers.extract_if(.., |offer| *offer == id).count() > 0
    }
}

impl OpenStream {
    /// Sends a heartbeat. Returns `None` if the stream has ended. A new call then finds the cause.
    pub(super) async fn exchange(&mut self, request: &Bytes) -> Option<Answer<Bytes>> {
        self.stream.requests.try_send(request.clone()).ok()?;
        let message = self.stream.responses.message().await.ok()??;
        let meta = self.meta.clone();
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
