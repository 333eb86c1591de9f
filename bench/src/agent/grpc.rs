//! Both ends of a unary gRPC call that echoes its message. The method's name is the key.

use std::{convert::Infallible, io, time::Instant};

use bytes::Bytes;
use futures::{future::try_join_all, stream};
use http::{HeaderMap, HeaderValue, Request, Response, header::CONTENT_TYPE};
use http_body_util::{BodyExt as _, Full, StreamBody};
use hyper::{
    body::{Frame, Incoming},
    client::conn::http2::{SendRequest, handshake},
    server::conn::http2::Builder,
    service::service_fn,
};
use hyper_util::rt::{TokioExecutor, TokioIo};
use tokio::{net::TcpStream, time::timeout};

use super::PATIENCE;

const GRPC: &str = "application/grpc";
/// A length prefix, and a message with one text field.
const MESSAGE: &[u8] = b"\0\0\0\0\x1c\x0a\x1aabcdefghijklmnopqrstuvwxyz";

/// Keeps this number of calls running on one connection, and returns the number of completed ones.
pub(super) fn call_until(port: u16, concurrency: usize, end: Instant) -> io::Result<u32> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    runtime.block_on(async {
        let stream = TcpStream::connect(("127.0.0.1", port)).await?;
        stream.set_nodelay(true)?;
        let opened = handshake(TokioExecutor::new(), TokioIo::new(stream)).await;
        let (sender, connection): (SendRequest<Full<Bytes>>, _) = opened.map_err(io::Error::other)?;
        tokio::spawn(connection);
        let callers = (0..concurrency).map(|_| keep_calling(sender.clone(), end));
        let counts = timeout(PATIENCE, try_join_all(callers)).await?;
        Ok(counts.map_err(io::Error::other)?.into_iter().sum())
    })
}

async fn keep_calling(mut sender: SendRequest<Full<Bytes>>, end: Instant) -> Result<u32, tower::BoxError> {
    let mut count = 0;
    while Instant::now() < end {
        let request = Request::post(format!("http://bench/bench.Echo/Customer{count}"))
            .header(CONTENT_TYPE, GRPC)
            .header("te", "trailers")
            .header("grpc-timeout", "30S")
            .body(Full::new(Bytes::from_static(MESSAGE)))?;
        let (head, body) = sender.send_request(request).await?.into_parts();
        let body = body.collect().await?;
        let status = body.trailers().and_then(|trailers| trailers.get("grpc-status"));
        if status.is_none_or(|status| status != "0") || body.to_bytes() != MESSAGE {
            return Err(format!("a gRPC call failed: {head:?}").into());
        }
        count += 1;
    }
    Ok(count)
}

/// Serves calls until the connection ends.
pub(super) async fn serve(stream: TcpStream) -> hyper::Result<()> {
    let echo = service_fn(|request: Request<Incoming>| async {
        let message = request.into_body().collect().await?.to_bytes();
        let mut trailers = HeaderMap::new();
        trailers.insert("grpc-status", HeaderValue::from_static("0"));
        let frames = [Frame::data(message), Frame::trailers(trailers)];
        let mut response = Response::new(StreamBody::new(stream::iter(frames.map(Ok::<_, Infallible>))));
        response
            .headers_mut()
            .insert(CONTENT_TYPE, HeaderValue::from_static(GRPC));
        Ok::<_, hyper::Error>(response)
    });
    Builder::new(TokioExecutor::new())
        .serve_connection(TokioIo::new(stream), echo)
        .await
}
