//! The requests to stop.

use api_client::{Error, Result};
use futures::{
    StreamExt as _,
    stream::{self, BoxStream},
};
use libc::{SIGINT, SIGQUIT, SIGTERM};
use tokio::signal::unix::signal;

use crate::process::keeper;

pub(crate) struct Signals(BoxStream<'static, ()>);

impl Signals {
    /// Listens for `SIGTERM` and `SIGINT`. A program that embeds the layer keeps all other signals.
    pub fn listen() -> Result<Self> {
        Self::of(&[SIGTERM, SIGINT])
    }

    /// Also listens for `SIGQUIT`, the stop signal of a gateway's image such as nginx's.
    pub fn of_proxy() -> Result<Self> {
        Self::of(&[SIGTERM, SIGINT, SIGQUIT])
    }

    /// Follows [`supervise`](keeper::supervise), because the meaning of an agent's signal depends on its command.
    pub fn of_agent() -> Self {
        Self(stream::repeat(()).then(|()| keeper::signals::next_stop()).boxed())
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
