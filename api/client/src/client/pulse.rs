//! The times of a peer's latest heartbeats, by which it paces its other work. No IO.

use std::time::Duration;

use tokio::time::Instant;

/// A heartbeat that takes longer has waited for an election, or at an overloaded leader.
const SLOW: Duration = Duration::from_millis(400);

#[derive(Debug, Default, Clone, Copy)]
pub(crate) struct Pulse {
    /// The length and the end of the last lease.
    lease: Option<(Duration, Instant)>,
    /// The send time of the heartbeat in flight.
    sent: Option<Instant>,
    /// The time that the last heartbeat took, whether it succeeded or not.
    pub(crate) took: Duration,
    /// True if the last heartbeat got a response.
    pub(crate) was_answered: bool,
}

impl Pulse {
    pub(crate) fn begin(&mut self, sent: Instant) {
        self.sent = Some(sent);
    }

    /// Records the end of a heartbeat, with its lease if it got a response.
    pub(crate) fn end(&mut self, sent: Instant, lease: Option<Duration>) {
        (self.sent, self.took, self.was_answered) = (None, sent.elapsed(), lease.is_some());
        let granted = lease.map(|lease| (lease, sent + lease));
        self.lease = self.lease.into_iter().chain(granted).max_by_key(|(_, end)| *end);
    }

    /// Returns the rest of the lease, if there is one.
    pub(crate) fn lease_left(&self) -> Option<Duration> {
        self.lease?.1.checked_duration_since(Instant::now())
    }

    /// Returns the full length of the lease, if there is one.
    pub(crate) fn lease(&self) -> Option<Duration> {
        self.lease_left().and(self.lease).map(|(length, _)| length)
    }

    pub(crate) fn is_slow(&self) -> bool {
        self.took > SLOW || self.sent.is_some_and(|sent| sent.elapsed() > SLOW)
    }
}
