//! The link's connections: one for each address and lane.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::FutureExt;
use futures::future::BoxFuture;
use parking_lot::Mutex;
use raft::env::{LOOKUP_WAIT, Transport};
use replication::{Lane, Link, LinkError, Remote};
use statemachine::Backoff;
use tokio::sync::{Notify, watch};
use tokio::time::{Instant, sleep, timeout, timeout_at};
use tokio_util::task::AbortOnDropHandle;

use super::connection::{Connection, Connector, unreachable};

/// Time limit for connecting, handshake and greeting together.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);
/// Time for which a refusal is cached, so that calls fail without a new handshake.
const REFUSAL_CACHE_TTL: Duration = Duration::from_millis(500);
/// Time without a call after which a connection is closed.
const IDLE_TIMEOUT: Duration = Duration::from_secs(30);
/// The backoff between attempts at HTTP/3.
const UPGRADE_BACKOFF: Backoff = Backoff::from_secs(1, 60);
/// Maximum number of connections. Eight clusters of nine nodes need 144.
const CONNECTIONS_MAX: usize = 512;

/// The result of connecting; `None` while the attempt runs.
type Attempt = Option<Result<Arc<Connection>, LinkError>>;

/// The production [`Link`]. It runs no task until the first call.
pub struct Pool {
    connector: Arc<Connector>,
    slots: Mutex<BTreeMap<(String, Lane), Slot>>,
}

/// A connection and the task that maintains it. Connecting goes on if the call that started it is cancelled.
struct Slot {
    attempt: watch::Receiver<Attempt>,
    used: Arc<Notify>,
    task: AbortOnDropHandle<()>,
}

impl Slot {
    fn is_usable(&self) -> bool {
        !self.task.is_finished() && !matches!(&*self.attempt.borrow(), Some(Ok(open)) if open.retired.is_cancelled())
    }
}

impl Pool {
    pub fn new(connector: Connector) -> Self {
        Self {
            connector: Arc::new(connector),
            slots: Mutex::default(),
        }
    }

    /// Returns the current attempt to connect, and starts one if there is none.
    fn get_or_connect(&self, to: &Remote) -> Result<watch::Receiver<Attempt>, LinkError> {
        let (mut slots, key) = (self.slots.lock(), (to.address.clone(), to.lane));
        if let Some(slot) = slots.get(&key).filter(|slot| slot.is_usable()) {
            slot.used.notify_one();
            return Ok(slot.attempt.clone());
        }
        slots.retain(|_, slot| slot.is_usable());
        if slots.len() >= CONNECTIONS_MAX {
            return Err(unreachable(
                &to.address,
                &format!("the limit of {CONNECTIONS_MAX} open links is reached"),
            ));
        }
        let ((publish, attempt), used) = (watch::channel(None), Arc::new(Notify::new()));
        let task = tokio::spawn(maintain(
            self.connector.clone(),
            to.address.clone(),
            publish,
            used.clone(),
        ));
        slots.insert(
            key,
            Slot {
                attempt: attempt.clone(),
                used,
                task: AbortOnDropHandle::new(task),
            },
        );
        Ok(attempt)
    }

    async fn connection(&self, to: &Remote) -> Result<Arc<Connection>, LinkError> {
        let mut attempt = self.get_or_connect(to)?;
        let result = attempt
            .wait_for(Option::is_some)
            .await
            .ok()
            .and_then(|result| result.clone());
        let connection = result.unwrap_or_else(|| Err(unreachable(&to.address, "the connection was closed")))?;
        self.connector.check_identity(&connection, &to.expect)?;
        Ok(connection)
    }

    async fn send(&self, to: &Remote, payload: Bytes) -> Result<Bytes, LinkError> {
        match self
            .connector
            .exchange(&*self.connection(to).await?, payload.clone())
            .await
        {
            Ok(response) => Ok(response),
            // The remote side may have restarted, or renewed its certificate. The protocol tolerates duplicates.
            Err(_) => self.connector.exchange(&*self.connection(to).await?, payload).await,
        }
    }
}

impl Link for Pool {
    fn call<'a>(
        &'a self,
        to: &'a Remote,
        payload: Bytes,
        deadline: Instant,
    ) -> BoxFuture<'a, Result<Bytes, LinkError>> {
        let timed_out = |_| Err(unreachable(&to.address, "no response before the deadline"));
        timeout_at(deadline, self.send(to, payload))
            .map(move |result| result.unwrap_or_else(timed_out))
            .boxed()
    }

    fn transport(&self, address: &str) -> Option<Transport> {
        let slots = self.slots.lock();
        [Lane::Bulk, Lane::Control].into_iter().find_map(|lane| {
            let attempt = slots.get(&(address.to_owned(), lane))?.attempt.borrow();
            Some(attempt.as_ref()?.as_ref().ok()?.transport())
        })
    }
}

/// Connects, and keeps the connection until it is retired or idle.
async fn maintain(connector: Arc<Connector>, address: String, publish: watch::Sender<Attempt>, used: Arc<Notify>) {
    let result = match connector.dial.resolve(&address, Instant::now() + LOOKUP_WAIT).await {
        Ok(()) => timeout(CONNECT_TIMEOUT, connector.connect(&address))
            .await
            .unwrap_or_else(|_| Err(unreachable(&address, "connecting timed out")))
            .map(Arc::new),
        Err(error) => Err(unreachable(&address, &error.to_string())),
    };
    publish.send_replace(Some(result.clone()));
    let tcp = match result {
        Ok(connection) => connection,
        Err(LinkError::Refused(_)) => return sleep(REFUSAL_CACHE_TTL).await,
        Err(LinkError::Unreachable(_)) => return,
    };
    let lifetime = async {
        let Some(quic) = tcp.retired.run_until_cancelled(upgrade(&connector, &tcp)).await else {
            return;
        };
        // Calls in flight finish on the HTTP/2 connection.
        drop(tcp);
        let retired = quic.retired.clone();
        publish.send_replace(Some(Ok(Arc::new(quic))));
        retired.cancelled().await;
    };
    let idle = async { while timeout(IDLE_TIMEOUT, used.notified()).await.is_ok() {} };
    tokio::select! {
        biased;
        () = lifetime => {}
        () = idle => {}
    }
    publish.send_replace(None);
}

/// Tries HTTP/3 with backoff until it works. Never resolves if it is turned off.
async fn upgrade(connector: &Connector, tcp: &Connection) -> Connection {
    let Some(quic) = connector.options.quic.as_deref().filter(|_| tcp.is_to_node()) else {
        return std::future::pending().await;
    };
    let mut backoff = UPGRADE_BACKOFF.first;
    loop {
        match timeout(CONNECT_TIMEOUT, connector.upgrade(quic, tcp)).await {
            Ok(Ok(connection)) => return connection,
            Ok(Err(error)) => tracing::debug!(%error, "link stays on HTTP/2"),
            Err(_) => tracing::debug!(error = "no response over UDP", "link stays on HTTP/2"),
        }
        sleep(backoff).await;
        backoff = UPGRADE_BACKOFF.after(backoff);
    }
}
