//! Per-connection state for the limits on idle, stalled, unauthenticated and routers' connections.

use std::{
    net::IpAddr,
    sync::{Arc, OnceLock},
    time::Duration,
};

use parking_lot::Mutex;
use raft::env::{ConnInfo, IdentityStatus};
use tokio::{sync::Notify, time::Instant};

use super::{
    activity::{Activity, ActivityGuard},
    auth_throttle::Probation,
    permits::{Quota, QuotaPermit, client_network},
};
use crate::{Limits, config::Deadlines};

/// Maximum number of anonymous health watches per connection. Further ones need a credential.
const HEALTH_WATCHES_MAX: usize = 4;

/// A connection with its activity and limits.
pub(crate) struct Connection {
    pub(crate) info: ConnInfo,
    pub(crate) activity: Arc<Activity>,
    pub(crate) probation: Probation,
    pub(crate) health_watches: Arc<Quota<()>>,
    /// Permits from its address's quota, held until its first authenticated request.
    anonymous: Mutex<Option<AnonymousPermits>>,
    /// Counts the connection in [`RouterConnections`], from its first watch on.
    router: OnceLock<Arc<()>>,
    evicted: Notify,
}

/// The permits that a connection holds until it authenticates or closes.
struct AnonymousPermits {
    _address: QuotaPermit<IpAddr>,
    /// Taken from [`AnonymousWatchers`] by the first health watch.
    watcher: Option<(QuotaPermit<IpAddr>, QuotaPermit<()>)>,
}

/// Limits unauthenticated connections with health watches. They never become idle, so they could lock out other clients.
pub(crate) struct AnonymousWatchers {
    by_address: Arc<Quota<IpAddr>>,
    total: Arc<Quota<()>>,
}

impl AnonymousWatchers {
    pub(crate) fn new(limits: &Limits) -> Self {
        Self {
            by_address: Quota::new(limits.connections_per_address_anonymous_max / 2),
            total: Quota::new(limits.connections_max / 4),
        }
    }

    /// Returns true if the connection may open a health watch. An authenticated connection always may.
    pub(crate) fn admit(&self, connection: &Connection) -> bool {
        let mut anonymous = connection.anonymous.lock();
        let Some(permits) = anonymous.as_mut() else {
            return true;
        };
        if permits.watcher.is_none() {
            let address = self.by_address.take(client_network(connection.info.peer));
            permits.watcher = address.and_then(|address| Some((address, self.total.take(())?)));
        }
        permits.watcher.is_some()
    }
}

/// Counts the connections that carry routers' watches. They never become idle, so they could lock out the peers.
#[derive(Default)]
pub(crate) struct RouterConnections(Arc<()>);

impl RouterConnections {
    pub(crate) fn count(&self) -> usize {
        // One reference is the counter's own.
        Arc::strong_count(&self.0) - 1
    }

    /// Returns true if the connection is one of at most `limit` that may watch. Otherwise the connection is closed.
    pub(crate) fn admit(&self, connection: &Connection, limit: impl FnOnce() -> usize) -> bool {
        if connection.router.get().is_some() {
            return true;
        }
        let counted = Arc::clone(&self.0);
        if self.count() > limit() {
            connection.evicted.notify_one();
            return false;
        }
        connection.router.get_or_init(|| counted);
        true
    }
}

/// Result of checking a connection against its idle and write deadlines.
pub(crate) enum TimeoutStatus {
    /// The connection stays open. The next check is due at this time.
    OpenUntil(Instant),
    /// No request has been in flight for too long.
    Idle,
    /// The client is not reading its response.
    Stalled,
}

impl Connection {
    pub(crate) fn new(info: ConnInfo, anonymous: Option<QuotaPermit<IpAddr>>) -> Self {
        Self {
            info,
            activity: Activity::new(),
            probation: Probation::default(),
            health_watches: Quota::new(HEALTH_WATCHES_MAX),
            anonymous: Mutex::new(anonymous.map(|address| AnonymousPermits {
                _address: address,
                watcher: None,
            })),
            router: OnceLock::new(),
            evicted: Notify::new(),
        }
    }

    /// Marks the connection as busy until the guard is dropped.
    pub(crate) fn mark_busy(&self) -> ActivityGuard {
        self.activity.begin()
    }

    /// Releases the connection from its address's quota of unauthenticated connections.
    pub(crate) fn mark_authenticated(&self) {
        let share = self.anonymous.lock().take();
        drop(share);
    }

    /// Waits until the connection must close, and returns the reason. Requests in flight may still complete.
    pub(crate) async fn must_close(&self) -> &'static str {
        let identity = self.info.identity.as_ref();
        let trust = identity.map_or_else(IdentityStatus::default, |identity| identity.status.clone());
        tokio::select! {
            biased;
            () = trust.revoked() => "withdrawn",
            () = self.evicted.notified() => "limit",
        }
    }

    /// Returns true if no request has been in flight for this long, and no response is left to send.
    pub(crate) fn is_silent(&self, within: Duration) -> bool {
        let idle = self.activity.idle_since();
        self.activity.stalled_since().is_none() && idle.is_some_and(|since| since.elapsed() >= within)
    }

    /// Checks whether the connection has been idle or stalled for too long.
    pub(crate) fn check_timeouts(&self, deadlines: &Deadlines) -> TimeoutStatus {
        let now = Instant::now();
        let write = Duration::from_millis(deadlines.write_ms);
        let write_deadline = self.activity.stalled_since().unwrap_or(now) + write;
        if write_deadline <= now {
            return TimeoutStatus::Stalled;
        }
        let idle = match *self.anonymous.lock() {
            Some(_) => deadlines.idle_ms.min(deadlines.idle_anonymous_ms),
            None => deadlines.idle_ms,
        };
        let idle_deadline = self.activity.idle_since().unwrap_or(now) + Duration::from_millis(idle);
        if idle_deadline <= now {
            TimeoutStatus::Idle
        } else {
            TimeoutStatus::OpenUntil(idle_deadline.min(write_deadline))
        }
    }
}
