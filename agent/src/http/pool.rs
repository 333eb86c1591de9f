//! Idle HTTP/1.1 connections, by address. hyper-util has a pool too, but it costs much more for each request.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use hyper::client::conn::http1::SendRequest;
use parking_lot::Mutex;
use tokio::time::{Instant, sleep};

use super::replay::Attempt;

/// Below the keep-alive time of common servers. A request that meets a closing connection cannot be repeated.
pub(super) const IDLE_MAX: Duration = Duration::from_secs(1);

type Connection = SendRequest<Attempt>;
type Idle = Vec<(Instant, Connection)>;

/// Each connection has the time at which it expires. One task closes them, as long as the map has an entry.
#[derive(Clone, Default)]
pub(super) struct Pool(Arc<Mutex<BTreeMap<String, Idle>>>);

impl Pool {
    /// Takes the connection that was used last, so that the others can expire.
    pub fn take(&self, address: &str) -> Option<Connection> {
        let mut idle = self.0.lock();
        let (expires, connection) = idle.get_mut(address)?.pop()?;
        (Instant::now() < expires).then_some(connection)
    }

    /// Keeps a connection for the next request, once its response has been read.
    pub fn put(&self, address: &str, mut connection: Connection) {
        if connection.is_ready() {
            return self.insert(address, connection);
        }
        let (pool, address) = (self.clone(), address.to_owned());
        tokio::spawn(async move {
            if connection.ready().await.is_ok() {
                pool.insert(&address, connection);
            }
        });
    }

    fn insert(&self, address: &str, connection: Connection) {
        let (mut idle, entry) = (self.0.lock(), (Instant::now() + IDLE_MAX, connection));
        if let Some(connections) = idle.get_mut(address) {
            return connections.push(entry);
        }
        if idle.is_empty() {
            tokio::spawn(self.clone().close_expired());
        }
        idle.insert(address.to_owned(), vec![entry]);
    }

    async fn close_expired(self) {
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
