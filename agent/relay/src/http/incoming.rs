//! A client's body that ends only if the client has ended it.

use std::{
    pin::Pin,
    task::{Context, Poll, ready},
};

use bytes::Bytes;
use http::{Request, Version};
use http_body::{Body, SizeHint};
use hyper::body::Incoming;

use super::{BoxError, reply::Piece};

/// hyper takes an HTTP/2 reset with `NO_ERROR` for the end of a body. The service would store half an upload as complete.
pub(crate) struct ClientBody {
    source: Incoming,
    is_http2: bool,
}

impl ClientBody {
    pub fn wrap(request: Request<Incoming>) -> Request<Self> {
        let is_http2 = request.version() == Version::HTTP_2;
        request.map(|source| Self { source, is_http2 })
    }
}

impl Body for ClientBody {
    type Data = Bytes;
    type Error = BoxError;

    fn poll_frame(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Piece>> {
        Poll::Ready(match ready!(Pin::new(&mut self.source).poll_frame(cx)).transpose()? {
            None if self.is_http2 && !self.source.is_end_stream() => {
                Some(Err("the client has reset its upload".into()))
            }
            frame => frame.map(Ok),
        })
    }

    fn is_end_stream(&self) -> bool {
        self.source.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.source.size_hint()
    }
}
