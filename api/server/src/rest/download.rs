//! Converts a stream of file chunks to a file download.
//!
//! If the stream fails, the body is aborted. HTTP has no other way to report an error after the first byte, and the
//! file then lacks its trailer anyway.

use std::pin::Pin;

use bytes::{Bytes, BytesMut};
use http::{HeaderValue, Response, header};
use http_body::Frame;
use http_body_util::{BodyExt, StreamBody};
use prost_reflect::{DynamicMessage, MessageDescriptor, Value};
use proto::methods::Method;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use tonic::{Status, body::Body};

use super::response::{check_status, is_contract_header};
use crate::{
    Error,
    wire::{body::DeadlineBody, framing},
};

/// Converts a stream of chunks to an HTTP response, which ends at `ends` or when the server stops.
///
/// # Errors
/// The error that the RPC returned before its first chunk.
pub(crate) fn download(
    method: &Method,
    response: Response<Body>,
    ends: Instant,
    stop: CancellationToken,
) -> Result<Response<Body>, Error> {
    let (head, body) = response.into_parts();
    check_status(&head.headers)?;
    let chunks = Chunks {
        body: Box::pin(DeadlineBody::new(body, ends, stop)),
        buffer: BytesMut::new(),
        descriptor: method.output.clone(),
    };
    let file = futures::stream::try_unfold(chunks, |mut chunks| async move {
        let chunk = chunks.next().await?;
        Ok::<_, Status>(chunk.map(|chunk| (Frame::data(chunk), chunks)))
    });
    let mut response = Response::new(Body::new(StreamBody::new(file)));
    let out = response.headers_mut();
    out.insert(
        header::CONTENT_TYPE,
        HeaderValue::from_static("application/octet-stream"),
    );
    out.insert(header::CONTENT_DISPOSITION, HeaderValue::from_static("attachment"));
    out.insert(header::CACHE_CONTROL, HeaderValue::from_static("no-store"));
    for (name, value) in &head.headers {
        if is_contract_header(name) {
            out.insert(name.clone(), value.clone());
        }
    }
    Ok(response)
}

/// Reads the chunks of a gRPC response.
struct Chunks {
    body: Pin<Box<DeadlineBody<Body>>>,
    /// Bytes of an incomplete message.
    buffer: BytesMut,
    descriptor: MessageDescriptor,
}

impl Chunks {
    async fn next(&mut self) -> Result<Option<Bytes>, Status> {
        loop {
            if let Some(message) = framing::take_message(&mut self.buffer)? {
                let chunk = self.data(message)?;
                if !chunk.is_empty() {
                    return Ok(Some(chunk));
                }
                continue;
            }
            let Some(frame) = self.body.frame().await else {
                return Err(malformed_error("it ended without a status"));
            };
            match frame?.into_data() {
                Ok(data) => self.buffer.extend_from_slice(&data),
                Err(frame) => {
                    if let Ok(trailers) = frame.into_trailers() {
                        check_status(&trailers).map_err(|error| error.into_status(""))?;
                    }
                    if !self.buffer.is_empty() {
                        return Err(malformed_error("it ended within a message"));
                    }
                    return Ok(None);
                }
            }
        }
    }

    fn data(&self, message: Bytes) -> Result<Bytes, Status> {
        let message = DynamicMessage::decode(self.descriptor.clone(), message)
            .map_err(|error| malformed_error(&error.to_string()))?;
        match message.get_field_by_name("data").as_deref() {
            Some(Value::Bytes(data)) => Ok(data.clone()),
            _ => Err(malformed_error("a chunk has no data")),
        }
    }
}

fn malformed_error(why: &str) -> Status {
    Error::internal(format!("malformed download stream: {why}")).into_status("")
}
