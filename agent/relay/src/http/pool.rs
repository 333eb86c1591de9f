//! Connections that can take a request, by address. hyper-util's pool costs much more, and has one HTTP/2 connection.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use hyper::client::conn::http1::SendRequest;
use parking_lot::Mutex;
use tokio::{
    runtime::Handle,
    time::{Instant, sleep},
};

use super::replay::Attempt;

/// Below the keep-alive time of common servers. A request that meets a closing connection cannot be repeated.
const IDLE_MAX: Duration = Duration::from_secs(1);

type Idle<C> = Vec<(Instant, C)>;

/// Each connection has the time at which it expires. One task closes them, as long as the map has an entry.
pub(super) struct Pool<C>(Mutex<BTreeMap<String, Idle<C>>>);

impl Pool<SendRequest<Attempt>> {
    /// Keeps an HTTP/1.1 connection for the next request, once its response has been read.
    pub fn put_when_ready(self: &Arc<Self>, address: &str, mut connection: SendRequest<Attempt>) {
        if connection.is_ready() {
            return self.put(address, connection);
        }
        let (pool, address) = (self.clone(), address.to_owned());
        tokio::spawn(async move {
            if connection.ready().await.is_ok() {
                pool.put(&address, connection);
            }
        });
    }
}

impl<C: Send + 'static> Pool<C> {
    pub fn new() -> Arc<Self> {
        Arc::new(Self(Mutex::default()))
    }

    /// Takes the connection that was used last, so that the others can expire.
    pub fn take(&self, address: &str) -> Option<C> {
        let mut idle = self.0.lock();
        let (expires, connection) = idle.get_mut(address)?.pop()?;
        (Instant::now() < expires).then_some(connection)
    }

    pub fn put(self: &Arc<Self>, address: &str, connection: C) {
        let (mut idle, entry) = (self.0.lock(), (Instant::now() + IDLE_MAX, connection));
        if let Some(connections) = idle.get_mut(address) {
            return connections.push(entry);
        }
        if idle.is_empty() {
            let Ok(runtime) = Handle::try_current() else { return };
            runtime.spawn(self.clone().close_expired());
        }
        idle.insert(address.to_owned(), vec![entry]);
    }

    async fn close_expired(self: Arc<Self>) {
        loop {
            sleep(IDLE_MAX).await;
            let (mut idle, now) = (self.0.lock(), Instant::now());
            idle.retain(|_, connections| {
                connections.retain(|(expires, _)| now < *expires);
                !connections.is_empty()
            });
            if idle.is_empty() {
                return;
            }
        }
    }
}
