//! Raw HTTP over the in-memory streams.

use bytes::Bytes;
use http::Request;
use http_body_util::Full;
use hyper::{
    body::Body,
    client::conn::{http1, http2},
};
use hyper_util::rt::{TokioExecutor, TokioIo};
use raft::env::BoxStream;
use tokio::task::JoinHandle;

/// The task that drives a connection. It ends when the connection closes.
pub type Driver = JoinHandle<hyper::Result<()>>;

pub async fn start_h1<B>(stream: BoxStream) -> (http1::SendRequest<B>, Driver)
where
    B: Body<Data = Bytes, Error = std::convert::Infallible> + Send + 'static,
{
    let (sender, connection) = http1::handshake(TokioIo::new(stream)).await.unwrap();
    (sender, tokio::spawn(connection))
}

pub async fn start_h2(stream: BoxStream) -> (http2::SendRequest<Full<Bytes>>, Driver) {
    let handshake = http2::handshake(TokioExecutor::new(), TokioIo::new(stream));
    let (sender, connection) = handshake.await.unwrap();
    (sender, tokio::spawn(connection))
}

/// Converts a request to its HTTP/2 form.
pub fn over_h2(mut request: Request<Full<Bytes>>) -> Request<Full<Bytes>> {
    let path = request.uri().path_and_query().unwrap();
    *request.uri_mut() = format!("https://api{path}").parse().unwrap();
    *request.version_mut() = http::Version::HTTP_2;
    request.headers_mut().remove("host");
    request
}
