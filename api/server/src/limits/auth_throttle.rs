//! Limits the signature checks that bad tokens from one address can cause.
//!
//! Only the check distinguishes a valid token from a forged one. A limit by address alone would lock out valid clients
//! behind a NAT. The address's token bucket therefore applies only to connections on probation, which follows a bad
//! token. Reconnecting gains one check and costs a TLS handshake.

use std::{net::SocketAddr, time::Duration};

use parking_lot::Mutex;
use proto::codes::Code;
use tokio::time::Instant;

use super::{permits::client_network, rate::RateLimiter};
use crate::{Error, Limits};

const PROBATION_MS: u32 = 1_000;

/// The end of a connection's probation.
#[derive(Default)]
pub(crate) struct Probation(Mutex<Option<Instant>>);

impl Probation {
    /// Starts the probation. A running one is not extended, so a client that renews its token gets it checked.
    pub(crate) fn start(&self, now: Instant) {
        let mut end = self.0.lock();
        if end.is_none_or(|end| end <= now) {
            *end = Some(now + Duration::from_millis(PROBATION_MS.into()));
        }
    }

    pub(crate) fn is_running(&self, now: Instant) -> bool {
        self.0.lock().is_some_and(|end| now < end)
    }
}

/// Per-address budget of failed signature checks for connections on probation.
pub(crate) struct AuthThrottle {
    buckets: RateLimiter,
    per_second: u32,
}

impl AuthThrottle {
    pub(crate) fn new(limits: &Limits) -> Self {
        let per_second = limits.auth_retries_per_second_max;
        Self {
            buckets: RateLimiter::with_rate(per_second.into(), per_second),
            per_second,
        }
    }

    /// Takes one signature check from the address's budget.
    ///
    /// # Errors
    /// `rate_limited`, with a delay that outlasts the probation.
    pub(crate) fn take(&self, address: SocketAddr, now: Instant) -> Result<(), Error> {
        let source = client_network(address).to_string();
        self.buckets.try_take(&source, now).map_err(|_| {
            let detail = format!("cannot check the token: too many failed authentications from {source}");
            Error::new(Code::RateLimited, detail)
                .with(|problem| {
                    problem.limit = format!("{} a second", self.per_second);
                    problem.retry_after_ms = PROBATION_MS;
                })
                .hint("send a valid token after `retryAfterMs`, or on a new connection")
        })
    }

    /// Refunds a successful signature check to the address's budget.
    pub(crate) fn refund(&self, address: SocketAddr) {
        self.buckets.refund(&client_network(address).to_string());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn further_failures_do_not_extend_probation() {
        let (probation, start) = (Probation::default(), Instant::now());
        let at = |ms| start + Duration::from_millis(ms);
        assert!(!probation.is_running(start));
        probation.start(start);
        probation.start(at(900));
        assert!(probation.is_running(at(999)) && !probation.is_running(at(1_000)));
        probation.start(at(1_000));
        assert!(probation.is_running(at(1_999)));
    }

    #[test]
    fn budget_is_shared_by_the_ports_of_one_address_and_refills() {
        let (throttle, start) = (AuthThrottle::new(&Limits::default()), Instant::now());
        let granted = |host, now| {
            let addresses = (0..500).map(|port| SocketAddr::from(([127, 0, 0, host], port)));
            addresses.filter(|address| throttle.take(*address, now).is_ok()).count()
        };
        assert_eq!([granted(1, start), granted(2, start)], [100, 100]);
        assert_eq!(granted(1, start + Duration::from_millis(100)), 10);
    }
}
