//! Connection pool with one connection per endpoint, opened on first use and after a break. It prefers HTTP/3 and falls
//! back to HTTP/2. The pool of peers and routers does the reverse.

use std::{
    collections::BTreeMap,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use parking_lot::Mutex;
use tokio::time::Instant;

use crate::{
    Downgrade, Endpoint,
    connect::{Connect, ConnectError, Stage},
    context::Transport,
};

mod connection;
mod race;
mod unsent;

pub(crate) use connection::{Connection, ConnectionId, is_connection_lost, is_unprocessed};
use race::{RaceTimeouts, Winner, race};

/// Maximum number of pooled connections, including those to leaders from redirects.
const CONNECTIONS_MAX: usize = 32;
/// After HTTP/3 fails, a node is contacted directly over HTTP/2 for this long.
const FALLBACK_DURATION: Duration = Duration::from_secs(180);
/// Timeout of a background attempt to restore HTTP/3.
const H3_RETRY_TIMEOUT: Duration = Duration::from_secs(2);

/// The open connections of a client.
pub(crate) struct Pool {
    connector: Arc<dyn Connect>,
    transport: Transport,
    /// True while a failure of TCP may mean that only UDP gets through.
    may_need_quic: AtomicBool,
    slots: Mutex<BTreeMap<Endpoint, Arc<Slot>>>,
}

/// The slot for one endpoint's connection. The task that holds the gate opens it, and the others wait.
#[derive(Default)]
struct Slot {
    /// Holds the number of detached handshakes that have timed out since the last success.
    gate: Arc<tokio::sync::Mutex<u32>>,
    live: Mutex<Option<Connection>>,
    fallback: Mutex<Option<Fallback>>,
}

/// A recent fallback from HTTP/3 to HTTP/2.
#[derive(Clone, Copy)]
struct Fallback {
    why: Downgrade,
    until: Instant,
}

impl Pool {
    pub(crate) fn new(connector: Arc<dyn Connect>, transport: Transport) -> Self {
        Self {
            connector,
            transport,
            may_need_quic: AtomicBool::new(false),
            slots: Mutex::default(),
        }
    }

    /// Returns a pool that uses HTTP/2. It tries HTTP/3 after a failure, until TCP has worked once.
    pub(crate) fn preferring_tcp(connector: Arc<dyn Connect>) -> Self {
        Self {
            may_need_quic: AtomicBool::new(true),
            ..Self::new(connector, Transport::H2)
        }
    }

    pub(crate) fn connector(&self) -> &dyn Connect {
        &*self.connector
    }

    /// Returns true if a connection to `endpoint` is alive.
    pub(crate) fn is_connected(&self, endpoint: &Endpoint) -> bool {
        let slots = self.slots.lock();
        let live = slots.get(endpoint).map(|slot| slot.live.lock());
        live.is_some_and(|live| live.as_ref().is_some_and(Connection::is_alive))
    }

    /// Returns the connection to `endpoint`, and opens one if none is alive. Fails at `deadline` at the latest.
    pub(crate) async fn get(&self, endpoint: &Endpoint, deadline: Instant) -> Result<Connection, ConnectError> {
        let slot = self.slot(endpoint);
        if let Some(connection) = slot.live_connection() {
            if connection.downgrade.is_some() {
                self.retry_h3(endpoint, &slot);
            }
            return Ok(connection);
        }
        let open = async {
            let _gate = slot.gate.lock().await;
            if let Some(connection) = slot.live_connection() {
                return Ok(connection);
            }
            self.open_into(endpoint, &slot).await
        };
        let opened = tokio::time::timeout_at(deadline, open).await;
        opened.unwrap_or_else(|_| Err(self.timeout_error()))
    }

    /// Like [`Pool::get`], but an unfinished handshake continues for the next call.
    ///
    /// `patience` returns its time limit, from the number of earlier ones that have timed out. The wait for another
    /// handshake does not count against that limit.
    pub(crate) async fn get_detached(
        self: &Arc<Self>,
        endpoint: &Endpoint,
        deadline: Instant,
        patience: impl FnOnce(u32) -> Duration,
    ) -> Result<Connection, ConnectError> {
        let (pool, endpoint, slot) = (Arc::clone(self), endpoint.clone(), self.slot(endpoint));
        let opening = async move {
            let mut timeouts = Arc::clone(&slot.gate).lock_owned().await;
            if let Some(connection) = slot.live_connection() {
                return Some(Ok(connection));
            }
            let finish_by = deadline.max(Instant::now() + patience(*timeouts));
            let handshake = async move {
                let opened = tokio::time::timeout_at(finish_by, pool.open_into(&endpoint, &slot)).await;
                *timeouts = match &opened {
                    Ok(Ok(_)) => 0,
                    Ok(Err(_)) => *timeouts,
                    Err(_) => timeouts.saturating_add(1),
                };
                opened.ok()
            };
            tokio::spawn(handshake).await.ok()?
        };
        let opened = tokio::time::timeout_at(deadline, opening).await.ok().flatten();
        opened.unwrap_or_else(|| Err(self.timeout_error()))
    }

    /// Opens a connection, and stores it in the slot. The caller holds the slot's gate.
    async fn open_into(&self, endpoint: &Endpoint, slot: &Slot) -> Result<Connection, ConnectError> {
        // Boxed, because it is large and most calls find a live connection.
        let connection = Box::pin(self.open(endpoint, slot)).await?;
        *slot.live.lock() = Some(connection.clone());
        Ok(connection)
    }

    fn timeout_error(&self) -> ConnectError {
        let detail = match self.transport {
            Transport::H3 => "no response over UDP",
            Transport::Auto | Transport::H2 => "no response",
        };
        ConnectError {
            stage: Stage::Timeout,
            detail: detail.to_owned(),
        }
    }

    /// Drops the connection to `endpoint` from the pool, so that the next call opens another. Calls in flight continue.
    pub(crate) fn forget(&self, endpoint: &Endpoint) {
        if let Some(slot) = self.slots.lock().get(endpoint) {
            *slot.live.lock() = None;
        }
    }

    /// Drops a QUIC connection that went silent. The next connection uses TCP.
    pub(crate) fn mark_quic_lost(&self, endpoint: &Endpoint) {
        if let Some(slot) = self.slots.lock().get(endpoint) {
            *slot.live.lock() = None;
            slot.fall_back(Downgrade::Lost);
        }
    }

    /// Returns the endpoints that fell back to HTTP/2, with the reasons.
    pub(crate) fn downgrades(&self) -> Vec<(Endpoint, Downgrade)> {
        let slots = self.slots.lock();
        let fallback = slots.iter().filter_map(|(endpoint, slot)| {
            let live = slot.live.lock();
            Some((endpoint.clone(), live.as_ref()?.downgrade?))
        });
        fallback.collect()
    }

    fn slot(&self, endpoint: &Endpoint) -> Arc<Slot> {
        let mut slots = self.slots.lock();
        if slots.len() >= CONNECTIONS_MAX && !slots.contains_key(endpoint) {
            // This happens only if the cluster keeps changing its addresses. Evict any entry: it is reopened on demand.
            slots.pop_first();
        }
        Arc::clone(slots.entry(endpoint.clone()).or_default())
    }

    async fn open(&self, endpoint: &Endpoint, slot: &Slot) -> Result<Connection, ConnectError> {
        match self.transport {
            Transport::H2 => return self.open_tcp_first(endpoint).await,
            Transport::H3 => return self.open_h3(endpoint).await,
            Transport::Auto => {}
        }
        if let Some(why) = slot.fallback() {
            return self.open_h2(endpoint, Some(why)).await;
        }
        let Some(h3) = self.connector.connect_h3(endpoint) else {
            return self.open_h2(endpoint, None).await;
        };
        // Connect lazily, because the race decides if and when HTTP/2 is needed.
        let h2 = async { self.connector.connect(endpoint).await };
        match race(h3, h2, self.race_timeouts(slot)).await? {
            Winner::H3(quic) => Connection::h3(endpoint, quic),
            Winner::H2(stream, why) => {
                tracing::debug!(%endpoint, %why, "falling back to HTTP/2");
                slot.fall_back(why);
                Connection::h2(endpoint, stream, Some(why)).await
            }
        }
    }

    async fn open_tcp_first(&self, endpoint: &Endpoint) -> Result<Connection, ConnectError> {
        let error = match self.open_h2(endpoint, None).await {
            Ok(connection) => {
                self.may_need_quic.store(false, Ordering::Relaxed);
                return Ok(connection);
            }
            Err(error) => error,
        };
        if !self.may_need_quic.load(Ordering::Relaxed) || !matches!(error.stage, Stage::Network | Stage::Timeout) {
            return Err(error);
        }
        match tokio::time::timeout(RaceTimeouts::DEFAULT.h3, self.open_h3(endpoint)).await {
            Ok(Ok(connection)) => Ok(connection),
            Ok(Err(_)) | Err(_) => Err(error),
        }
    }

    async fn open_h2(&self, endpoint: &Endpoint, downgrade: Option<Downgrade>) -> Result<Connection, ConnectError> {
        Connection::h2(endpoint, self.connector.connect(endpoint).await?, downgrade).await
    }

    async fn open_h3(&self, endpoint: &Endpoint) -> Result<Connection, ConnectError> {
        let Some(h3) = self.connector.connect_h3(endpoint) else {
            return Err(ConnectError {
                stage: Stage::Http3,
                detail: "it requires TLS, which this endpoint does not use".to_owned(),
            });
        };
        Connection::h3(endpoint, h3.await.map_err(|error| error.error)?)
    }

    /// Returns the timeouts of the race. They are shorter if UDP to another node is blocked.
    fn race_timeouts(&self, slot: &Slot) -> RaceTimeouts {
        let slots = self.slots.lock();
        let others = slots.values().filter(|other| !std::ptr::eq(Arc::as_ptr(other), slot));
        let blocked = others.filter_map(|other| other.fallback()).any(|why| match why {
            Downgrade::Timeout | Downgrade::Unreachable | Downgrade::Lost => true,
            Downgrade::Refused | Downgrade::Handshake => false,
        });
        if blocked {
            RaceTimeouts::UDP_BLOCKED
        } else {
            RaceTimeouts::DEFAULT
        }
    }

    /// Retries HTTP/3 in the background if that is due. Calls use HTTP/2 meanwhile.
    fn retry_h3(&self, endpoint: &Endpoint, slot: &Arc<Slot>) {
        let now = Instant::now();
        {
            let mut fallback = slot.fallback.lock();
            match &mut *fallback {
                Some(fallback) if fallback.until <= now => fallback.until = now + FALLBACK_DURATION,
                Some(_) | None => return,
            }
        }
        let Some(h3) = self.connector.connect_h3(endpoint) else {
            return;
        };
        let (endpoint, slot) = (endpoint.clone(), Arc::clone(slot));
        // The timeout ends this task.
        tokio::spawn(async move {
            match tokio::time::timeout(H3_RETRY_TIMEOUT, h3).await {
                Ok(Ok(quic)) => {
                    if let Ok(connection) = Connection::h3(&endpoint, quic) {
                        *slot.fallback.lock() = None;
                        *slot.live.lock() = Some(connection);
                    }
                }
                Ok(Err(error)) => slot.fall_back(error.why),
                Err(_) => slot.fall_back(Downgrade::Timeout),
            }
        });
    }
}

impl Slot {
    fn live_connection(&self) -> Option<Connection> {
        self.live
            .lock()
            .as_ref()
            .filter(|connection| connection.is_alive())
            .cloned()
    }

    /// Returns the reason for a fallback that has not expired yet.
    fn fallback(&self) -> Option<Downgrade> {
        let fallback = *self.fallback.lock();
        fallback
            .filter(|fallback| fallback.until > Instant::now())
            .map(|fallback| fallback.why)
    }

    fn fall_back(&self, why: Downgrade) {
        *self.fallback.lock() = Some(Fallback {
            why,
            until: Instant::now() + FALLBACK_DURATION,
        });
    }
}

#[cfg(test)]
mod tests;
