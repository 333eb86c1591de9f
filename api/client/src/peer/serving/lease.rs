//! The state of the lease, and the cause of its loss.

use std::time::Duration;

use proto::v1::obstacle::Kind;
use tokio::time::Instant;

use super::table::Table;
use crate::{
    clock::LeaseInstant,
    duration,
    peer::{core::Core, obstacles::Subject},
};

/// The state of a peer's right to serve.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Lease {
    /// The peer has had no lease yet.
    Pending,
    /// The peer may serve.
    Held {
        /// The time until it expires, unless it is renewed.
        left: Duration,
    },
    /// The peer serves only affinity shards.
    Lost {
        /// The time since the loss.
        age: Duration,
        /// The reason why it has no new one, as a clause.
        cause: String,
    },
    /// The peer is leaving, or has left.
    Ended,
}

impl Table {
    /// Reads the clock: after a pause, a request may run before the peer's task does.
    pub(super) fn lease(&self) -> Lease {
        let now = Instant::now();
        let lost = self.obstacles.lock().since(&Subject::Lease);
        match lost.or(self.confirmed_until()) {
            _ if self.is_closed => Lease::Ended,
            Some(until) if now < until => Lease::Held { left: until - now },
            Some(until) => Lease::Lost {
                age: now - until,
                cause: self.loss_cause().to_owned(),
            },
            None if self.is_leaving => Lease::Ended,
            None => Lease::Pending,
        }
    }

    /// Copies the core's lease. A loss counts from the expiry, even if the process was paused then.
    pub(super) fn update_lease(&mut self, core: &Core, started: LeaseInstant) {
        let (now, before, peer) = (Instant::now(), self.confirmed_until(), core.id());
        self.lease_until = core.lease_until().map(|until| started + until);
        (self.is_confirmed, self.is_leaving) = (core.is_confirmed(), core.is_leaving());
        self.unbroken_epochs = core.unbroken_epochs();
        let mut obstacles = self.obstacles.lock();
        if let Some(until) = before
            && (until <= now || !(self.is_confirmed || self.is_leaving))
            && !self.is_closed
        {
            let cause = self.loss_cause();
            tracing::warn!(peer, cause, "lease lost: exclusive shards stop until it is renewed");
            obstacles.begin(Subject::Lease, until.min(now), cause);
        }
        let first_start = Subject::Service(Kind::Starting);
        if obstacles.since(&first_start).is_some()
            && (self.is_confirmed || (core.has_view() && core.unstarted().next().is_none()))
        {
            obstacles.end(&first_start, now);
        }
        if let Some(since) = obstacles.since(&Subject::Lease).filter(|_| self.is_confirmed) {
            let after = duration::format(Duration::from_millis((now - since).as_millis() as u64));
            tracing::warn!(peer, after, "lease regained");
            obstacles.end(&Subject::Lease, now);
        }
    }

    fn confirmed_until(&self) -> Option<Instant> {
        let until = self.lease_until.filter(|_| self.is_confirmed);
        until.map(LeaseInstant::to_timer)
    }

    fn loss_cause(&self) -> &str {
        match (&self.renewal_failure, self.lease_until) {
            (Some(failure), _) => failure,
            (None, None) => "the mesh has begun a new epoch or history",
            (None, Some(until)) if !self.is_confirmed && LeaseInstant::now() < until => {
                "the peer's view of its shards is behind the leader's"
            }
            (None, Some(_)) => "the process was paused, or a heartbeat took too long",
        }
    }
}
