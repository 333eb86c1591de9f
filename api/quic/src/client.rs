//! A client's connection.

use std::{future::poll_fn, pin::pin, sync::Arc};

use bytes::Bytes;
use h3::{client::SendRequest, error::Code};
use http::{Request, Response, StatusCode};
use http_body::Body as HttpBody;
use http_body_util::BodyExt as _;
use tokio_util::task::AbortOnDropHandle;

use crate::{Body, Connection, Error, Opener, SendStream, Side, error::varint};

/// Maximum bytes of a response's headers, and of all buffered headers together.
const HEADER_BYTES_MAX: u32 = 256 * 1024;

/// A connection to a server, for any number of concurrent requests. Clones share it. It closes once all clones and all
/// response bodies are dropped.
#[derive(Clone)]
pub struct Client(Arc<Inner>);

struct Inner {
    requests: SendRequest<Opener, Bytes>,
    connection: quinn::Connection,
    _driver: AbortOnDropHandle<()>,
}

impl Client {
    /// Starts HTTP/3 on a connection that has completed its handshake. Must be called inside a tokio runtime.
    ///
    /// # Errors
    /// The connection was lost.
    pub async fn new(connection: quinn::Connection) -> Result<Self, Error> {
        let adapted = Connection::new(connection.clone(), Side::Client, HEADER_BYTES_MAX as usize);
        let (mut driver, requests) = h3::client::builder()
            .max_field_section_size(u64::from(HEADER_BYTES_MAX))
            .send_grease(false)
            .build::<_, _, Bytes>(adapted)
            .await?;
        let driver = tokio::spawn(async move {
            // Ends with the connection. Each request reports the error itself.
            let _ = poll_fn(|cx| driver.poll_close(cx)).await;
        });
        Ok(Self(Arc::new(Inner {
            requests,
            connection,
            _driver: AbortOnDropHandle::new(driver),
        })))
    }

    /// Returns the underlying QUIC connection.
    #[must_use]
    pub fn connection(&self) -> &quinn::Connection {
        &self.0.connection
    }

    /// Sends a request, whose URI must have a scheme and an authority. Returns when the response head arrives. The
    /// request body is sent concurrently, until it is complete or the response body is dropped. Dropping the future, or
    /// an unfinished response body, cancels the request.
    ///
    /// # Errors
    /// No complete response head arrived. [`Error::Closing`] means that the server did not process the request.
    pub async fn send<B>(&self, request: Request<B>) -> Result<Response<Body>, Error>
    where
        B: HttpBody<Data = Bytes> + Send + 'static,
        B::Error: Send,
    {
        let (head, body) = request.into_parts();
        let is_head = head.method == http::Method::HEAD;
        let stream = self
            .0
            .requests
            .clone()
            .send_request(Request::from_parts(head, ()))
            .await?;
        let (mut send, mut receive) = stream.split();
        let upload = if body.is_end_stream() {
            send.finish().await?;
            None
        } else {
            Some(AbortOnDropHandle::new(tokio::spawn(upload(send, body))))
        };
        let response = loop {
            let response = receive.recv_response().await?;
            if !response.status().is_informational() {
                break response;
            }
        };
        let bodiless = is_head || matches!(response.status(), StatusCode::NO_CONTENT | StatusCode::NOT_MODIFIED);
        let resources = Arc::new((Arc::clone(&self.0), upload));
        let body = Body::of_response(receive, response.headers(), bodiless, resources);
        Ok(response.map(|()| body))
    }
}

/// Sends a body. If it fails, or the server stops it, the stream is dropped unfinished, which resets it.
async fn upload<B>(mut send: h3::client::RequestStream<SendStream<Bytes>, Bytes>, body: B)
where
    B: HttpBody<Data = Bytes>,
{
    let mut body = pin!(body);
    while let Some(frame) = body.frame().await {
        let Ok(frame) = frame else { return };
        let sent = match frame.into_data() {
            Ok(data) if data.is_empty() => Ok(()),
            Ok(data) => send.send_data(data).await,
            Err(frame) => match frame.into_trailers() {
                Ok(trailers) => send.send_trailers(trailers).await,
                Err(_) => Ok(()),
            },
        };
        if sent.is_err() {
            return;
        }
    }
    let _ = send.finish().await;
}

impl Drop for Inner {
    fn drop(&mut self) {
        self.connection.close(varint(Code::H3_NO_ERROR.value()), b"");
    }
}
