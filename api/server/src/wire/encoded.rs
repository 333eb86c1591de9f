//! A response that is encoded once and sent to many clients.

use std::{
    convert::Infallible,
    sync::{Arc, OnceLock},
};

use bytes::Bytes;
use http::{HeaderMap, HeaderValue, Response};
use http_body_util::{BodyExt as _, Full};
use tonic::{Status, body::Body};

use super::framing;
use crate::Error;

/// A pre-encoded response. In a response's extensions, it replaces the message.
#[derive(Debug)]
pub(crate) struct EncodedResponse {
    /// The message as a gRPC frame.
    framed: Bytes,
    /// The message as a JSON document, created on demand.
    text: OnceLock<Bytes>,
}

impl EncodedResponse {
    /// Concatenates encoded fields into one message.
    ///
    /// # Errors
    /// The message is too long for a frame.
    pub(crate) fn new(parts: &[&[u8]]) -> Result<Arc<Self>, Error> {
        let framed =
            framing::frame(parts).ok_or_else(|| Error::internal("the response is too large for a gRPC frame"))?;
        Ok(Arc::new(Self {
            framed,
            text: OnceLock::new(),
        }))
    }

    /// Returns the encoded message.
    pub(crate) fn message(&self) -> &[u8] {
        self.framed.get(framing::MESSAGE_HEAD_BYTES..).unwrap_or_default()
    }

    /// Returns the JSON document. The first call creates it with `write`.
    pub(crate) fn text(&self, write: impl FnOnce() -> Result<Vec<u8>, Error>) -> Result<Bytes, Error> {
        if let Some(text) = self.text.get() {
            return Ok(text.clone());
        }
        let text = Bytes::from(write()?);
        Ok(self.text.get_or_init(|| text).clone())
    }

    /// Returns its memory use, in bytes.
    pub(crate) fn bytes(&self) -> usize {
        self.framed.len() + self.text.get().map_or(0, Bytes::len)
    }

    /// Returns the body of a gRPC response.
    fn body(&self) -> Body {
        let mut trailers = HeaderMap::new();
        trailers.insert(Status::GRPC_STATUS, HeaderValue::from_static("0"));
        let sent = Full::new(self.framed.clone());
        Body::new(sent.with_trailers(std::future::ready(Some(Ok::<_, Infallible>(trailers)))))
    }
}

/// Replaces a service response's body with its pre-encoded message, if it has one.
pub(crate) fn substitute_body(response: Response<Body>) -> Response<Body> {
    match response
        .extensions()
        .get::<Arc<EncodedResponse>>()
        .map(|encoded| encoded.body())
    {
        Some(body) => response.map(|_| body),
        None => response,
    }
}
