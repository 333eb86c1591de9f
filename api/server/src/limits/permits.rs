//! Concurrency limits: permits for requests, long polls and watches, and quotas per principal or address.
//! Dropping a permit releases it.

use std::{
    collections::HashMap,
    hash::Hash,
    net::{IpAddr, Ipv6Addr, SocketAddr},
    sync::Arc,
};

use parking_lot::Mutex;
use proto::codes::Code;
use statemachine::is_planted;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use crate::{Error, Limits};

/// Number of principals that it takes to fill a reserve.
const RESERVE_SHARES: usize = 8;
/// Number of watches that each peer has to itself, and of its streams of heartbeats. The second is for a new stream, until
/// the broken one is closed.
const STREAMS_PER_PEER: usize = 2;

/// Limits the number of permits per key. Stores only keys that hold a permit.
pub(crate) struct Quota<K> {
    max: usize,
    held: Mutex<HashMap<K, usize>>,
}

/// One unit of a key's quota, released on drop.
pub(crate) struct QuotaPermit<K: Eq + Hash> {
    quota: Arc<Quota<K>>,
    key: K,
}

impl<K: Eq + Hash + Clone> Quota<K> {
    pub(crate) fn new(max: usize) -> Arc<Self> {
        Arc::new(Self {
            max,
            held: Mutex::new(HashMap::new()),
        })
    }

    /// Takes a permit for `key`. Returns `None` if its quota is exhausted.
    pub(crate) fn take(self: &Arc<Self>, key: K) -> Option<QuotaPermit<K>> {
        if self.max == 0 {
            return None;
        }
        let mut all = self.held.lock();
        let held = all.entry(key.clone()).or_insert(0);
        if *held >= self.max {
            return None;
        }
        *held += 1;
        Some(QuotaPermit {
            quota: Arc::clone(self),
            key,
        })
    }
}

impl Quota<String> {
    /// Takes a permit for a principal.
    ///
    /// # Errors
    /// `rate_limited`, if its quota is exhausted.
    pub(crate) fn take_for_principal(
        self: &Arc<Self>,
        principal: &str,
        resource: &str,
        retry_after_ms: u32,
    ) -> Result<QuotaPermit<String>, Error> {
        self.take(principal.to_owned()).ok_or_else(|| {
            Error::new(
                Code::RateLimited,
                format!("`{principal}` has reached its limit of concurrent {resource} at this node"),
            )
            .with(|problem| {
                (problem.measured, problem.limit) = (self.max.to_string(), self.max.to_string());
                problem.retry_after_ms = retry_after_ms;
            })
            .hint("wait for some of them to end, or spread them over several nodes; other principals are not affected")
        })
    }
}

impl<K: Eq + Hash> Drop for QuotaPermit<K> {
    fn drop(&mut self) {
        let mut all = self.quota.held.lock();
        if let Some(held) = all.get_mut(&self.key) {
            *held -= 1;
            if *held == 0 {
                all.remove(&self.key);
            }
        }
    }
}

/// Returns the key that groups one client's connections: its IPv4 address, or the /64 network of its IPv6 address. A
/// host usually controls a whole /64.
pub(crate) fn client_network(address: SocketAddr) -> IpAddr {
    match address.ip().to_canonical() {
        IpAddr::V6(address) => IpAddr::V6(Ipv6Addr::from_bits(address.to_bits() & !u128::from(u64::MAX))),
        v4 => v4,
    }
}

/// Concurrency limits for requests, long polls, watches, their snapshots and anonymous requests.
pub(crate) struct PermitPools {
    requests: Pool,
    long_polls: Pool,
    watches: Pool,
    /// The permits of registered peers, on top of `watches`, so that routers cannot take them.
    peer_watches: Arc<Quota<String>>,
    heartbeat_streams: Arc<Quota<String>>,
    snapshots: Pool,
    anonymous: Arc<Semaphore>,
}

/// The configured permits, and two reserves on top of them. The reserves are used only while `all` is exhausted.
struct Pool {
    all: Arc<Semaphore>,
    /// Counts a principal's permits, including those from the reserves.
    shares: Arc<Quota<String>>,
    admin_reserve: Reserve,
    general_reserve: Reserve,
}

/// Permits of which each principal gets only a few.
struct Reserve {
    all: Arc<Semaphore>,
    shares: Arc<Quota<String>>,
}

/// The principal that asks for a permit.
#[derive(Clone, Copy)]
pub(crate) struct PermitHolder<'a> {
    pub(crate) subject: &'a str,
    pub(crate) is_admin: bool,
}

/// A permit from one of the pools, released on drop.
pub(crate) struct Permit {
    _share: Option<QuotaPermit<String>>,
    _reserve_share: Option<QuotaPermit<String>>,
    _permit: Option<OwnedSemaphorePermit>,
}

impl Reserve {
    /// Rounds `size` up to whole shares.
    fn new(size: usize) -> Self {
        let share = size.div_ceil(RESERVE_SHARES);
        Self {
            all: Arc::new(Semaphore::new(share * RESERVE_SHARES)),
            shares: Quota::new(share),
        }
    }

    fn take(&self, subject: &str) -> Option<(OwnedSemaphorePermit, QuotaPermit<String>)> {
        let share = self.shares.take(subject.to_owned())?;
        Some((Arc::clone(&self.all).try_acquire_owned().ok()?, share))
    }
}

impl Pool {
    fn new(size: usize, limits: &Limits) -> Self {
        let share = size.saturating_mul(limits.principal_share_percent as usize) / 100;
        let reserve = size.saturating_mul(limits.reserve_percent as usize).div_ceil(100);
        Self {
            all: Arc::new(Semaphore::new(size)),
            shares: Quota::new(share.max(1)),
            admin_reserve: Reserve::new(reserve),
            general_reserve: Reserve::new(reserve),
        }
    }

    /// Returns a permit within the principal's share.
    fn take(&self, holder: PermitHolder<'_>, resource: &str, retry_after_ms: u32) -> Result<Permit, Error> {
        let share = self
            .shares
            .take_for_principal(holder.subject, resource, retry_after_ms)?;
        let (permit, reserve_share) = match Arc::clone(&self.all).try_acquire_owned() {
            Ok(permit) => (permit, None),
            Err(_) => {
                let admin_reserve = holder.is_admin.then_some(&self.admin_reserve);
                let mut reserves = admin_reserve.into_iter().chain([&self.general_reserve]);
                let (permit, share) = reserves
                    .find_map(|reserve| reserve.take(holder.subject))
                    .ok_or_else(|| {
                        exhausted_error(&format!("too many concurrent {resource} at this node"), retry_after_ms)
                    })?;
                (permit, Some(share))
            }
        };
        Ok(Permit {
            _share: Some(share),
            _reserve_share: reserve_share,
            _permit: Some(permit),
        })
    }
}

fn exhausted_error(detail: &str, retry_after_ms: u32) -> Error {
    Error::new(Code::ResourceExhausted, detail)
        .with(|problem| problem.retry_after_ms = retry_after_ms)
        .hint("try again in a moment, or another node")
}

impl PermitPools {
    pub(crate) fn new(limits: &Limits) -> Self {
        Self {
            requests: Pool::new(limits.requests_in_flight_max, limits),
            long_polls: Pool::new(limits.long_polls_max, limits),
            watches: Pool::new(limits.watches_max, limits),
            peer_watches: Quota::new(STREAMS_PER_PEER),
            heartbeat_streams: Quota::new(STREAMS_PER_PEER),
            snapshots: Pool::new(limits.watch_snapshots_max, limits),
            anonymous: Arc::new(Semaphore::new(limits.requests_in_flight_anonymous_max)),
        }
    }

    /// Returns a permit for an authenticated request.
    ///
    /// # Errors
    /// `rate_limited` if the caller's share is used up, or `resource_exhausted` if all permits are taken.
    pub(crate) fn request(&self, holder: PermitHolder<'_>) -> Result<Permit, Error> {
        self.requests.take(holder, "requests", 100)
    }

    /// Returns a permit for a long poll.
    ///
    /// # Errors
    /// As [`PermitPools::request`].
    pub(crate) fn long_poll(&self, holder: PermitHolder<'_>) -> Result<Permit, Error> {
        self.long_polls.take(holder, "long polls", 1_000)
    }

    /// Returns a permit for a watch.
    ///
    /// # Errors
    /// As [`PermitPools::request`].
    pub(crate) fn watch(&self, holder: PermitHolder<'_>) -> Result<Permit, Error> {
        self.watches.take(holder, "watches", 1_000)
    }

    /// Returns a permit for a registered peer's watch of its own shards, or `None` if the peer has used its own up.
    pub(crate) fn peer_watch(&self, peer: &str) -> Option<Permit> {
        let share = self.peer_watches.take(peer.to_owned());
        share.filter(|_| !is_planted("shared-permits")).map(|share| Permit {
            _share: Some(share),
            _reserve_share: None,
            _permit: None,
        })
    }

    /// Returns a permit for a stream of heartbeats, or `None` if the peer has used its own up.
    pub(crate) fn heartbeat_stream(&self, subject: &str) -> Option<QuotaPermit<String>> {
        self.heartbeat_streams.take(subject.to_owned())
    }

    /// Returns a permit for sending a large snapshot to a watch.
    ///
    /// # Errors
    /// As [`PermitPools::request`].
    pub(crate) fn snapshot(&self, holder: PermitHolder<'_>, retry_after_ms: u32) -> Result<Permit, Error> {
        self.snapshots.take(holder, "snapshots", retry_after_ms)
    }

    /// Returns a permit for work without a principal: health checks, and discarding refused bodies.
    ///
    /// # Errors
    /// `resource_exhausted`.
    pub(crate) fn anonymous(&self) -> Result<Permit, Error> {
        let permit = Arc::clone(&self.anonymous).try_acquire_owned();
        let permit = permit
            .map_err(|_| exhausted_error("too many concurrent requests without a credential at this node", 100))?;
        Ok(Permit {
            _share: None,
            _reserve_share: None,
            _permit: Some(permit),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn dropped_permits_are_released_and_their_keys_removed() {
        let shares = Quota::new(2);
        let (one, two) = (shares.take("a"), shares.take("a"));
        assert!(one.is_some() && two.is_some());
        assert!(shares.take("a").is_none());
        assert!(shares.take("b").is_some());
        drop(one);
        assert!(shares.take("a").is_some());
        drop(two);
        assert!(shares.held.lock().is_empty());
    }

    /// Takes permits until one is refused.
    fn exhaust(pool: &Pool, subject: &str, is_admin: bool) -> (Vec<Permit>, Code) {
        let mut held = Vec::new();
        loop {
            match pool.take(PermitHolder { subject, is_admin }, "requests", 100) {
                Ok(permit) => held.push(permit),
                Err(error) => return (held, error.code()),
            }
        }
    }

    #[test]
    fn reserves_do_not_change_the_share_of_one_principal() {
        for (all, principal_share_percent, share) in [(4096, 50, 2048), (4096, 100, 4096), (1, 50, 1), (2, 100, 2)] {
            let limits = Limits {
                principal_share_percent,
                ..Limits::default()
            };
            for is_admin in [false, true] {
                let pool = Pool::new(all, &limits);
                let (held, code) = exhaust(&pool, "a", is_admin);
                assert_eq!((held.len(), code), (share, Code::RateLimited));
                let _second = exhaust(&pool, "b", is_admin);
                assert!(!exhaust(&pool, "c", false).0.is_empty());
            }
        }
    }

    #[test]
    fn admin_reserve_outlasts_any_number_of_other_principals() {
        let pool = Pool::new(4096, &Limits::default());
        // The second round shows that all permits were released.
        for _ in 0..2 {
            let held: Vec<_> = (0..11).map(|n| exhaust(&pool, &n.to_string(), false).0).collect();
            let counts: Vec<_> = held.iter().map(Vec::len).collect();
            assert_eq!(counts, [2048, 2048, 26, 26, 26, 26, 26, 26, 26, 26, 0]);
            let (admin, code) = exhaust(&pool, "admin", true);
            assert_eq!((admin.len(), code), (26, Code::ResourceExhausted));
        }
    }

    #[test]
    fn clients_are_grouped_by_ipv4_address_or_ipv6_network() {
        let client_network = |text: &str| client_network(text.parse().unwrap());
        assert_eq!(client_network("10.0.0.1:1"), client_network("[::ffff:10.0.0.1]:2"));
        assert_ne!(client_network("10.0.0.1:1"), client_network("10.0.0.2:1"));
        assert_eq!(
            client_network("[2001:db8::1]:1"),
            client_network("[2001:db8::ffff:2]:1")
        );
        assert_ne!(client_network("[2001:db8::1]:1"), client_network("[2001:db8:0:1::1]:1"));
    }
}
