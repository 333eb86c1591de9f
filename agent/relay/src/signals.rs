//! The requests to stop.

use api_client::{Error, Result};
use futures::{
    StreamExt as _,
    stream::{self, BoxStream},
};
use libc::{SIGINT, SIGQUIT, SIGTERM};
use tokio::signal::unix::signal;

/// A source of requests to stop.
pub struct Signals(BoxStream<'static, ()>);

impl Signals {
    /// Listens for `SIGTERM` and `SIGINT`. A program that embeds the layer keeps all other signals.
    pub(crate) fn listen() -> Result<Self> {
        Self::of(&[SIGTERM, SIGINT])
    }

    /// Also listens for `SIGQUIT`, the stop signal of a gateway's image such as nginx's.
    pub fn of_proxy() -> Result<Self> {
        Self::of(&[SIGTERM, SIGINT, SIGQUIT])
    }

    /// Takes the requests from a stream, because the meaning of an agent's signal depends on its command.
    pub fn from_stream(stops: BoxStream<'static, ()>) -> Self {
        Self(stops)
    }

    fn of(numbers: &[i32]) -> Result<Self> {
        let mut sources = Vec::new();
        for &number in numbers {
            let mut source =
                signal(number.into()).map_err(|error| Error::invalid(format!("cannot handle signals: {error}"), ""))?;
            sources.push(stream::poll_fn(move |context| source.poll_recv(context)));
        }
        Ok(Self(stream::select_all(sources).boxed()))
    }

    /// Waits for the next request.
    pub async fn next(&mut self) {
        self.0.next().await;
    }

    /// Runs `work`, unless a signal comes first.
    pub async fn or<T>(&mut self, work: impl Future<Output = T>) -> Option<T> {
        tokio::select! {
            () = self.next() => None,
            result = work => Some(result),
        }
    }
}
