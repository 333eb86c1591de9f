//! The wait of a request between its attempts.

use std::time::Duration;

use api_client::Route;
use statemachine_rules::backoff::Backoff;
use tokio::{
    sync::SemaphorePermit,
    time::{Instant, timeout, timeout_at},
};

use super::{Failure, Relay};
use crate::report::Fault;

/// Maximum number of requests that wait for an owner.
const HELD_MAX: i64 = 10_000;
/// The first and the longest pause between two attempts. A change of the key's route ends a pause.
const BACKOFF: Backoff = Backoff::from_millis(4, 250);
/// Held requests take turns. All at once, they would overflow the new owner's listen queue.
pub(super) const TURNS: usize = 100;
/// A request that takes longer gives its turn to the next one.
const TURN_MAX: Duration = Duration::from_millis(100);

/// A request that counts as held.
pub(super) struct HeldRequest<'a> {
    relay: &'a Relay,
    since: Instant,
    /// The end of the wait for an owner, once that has begun.
    deadline: Option<Instant>,
    backoff: Duration,
}

impl Relay {
    /// Waits for a pause at the key's owner, and then for a turn. Gives up before a forwarding peer does.
    pub(super) async fn turn_after<T>(
        &self,
        since: Instant,
        pause: impl Future<Output = T>,
    ) -> Option<(T, SemaphorePermit<'_>)> {
        let turn = async { Some((pause.await, self.turns.acquire().await.ok()?)) };
        let limit = self.settings.hold.max(self.settings.response_timeout / 10 * 9);
        timeout_at(since + limit, turn).await.ok()?
    }
}

impl<'a> HeldRequest<'a> {
    /// Counts a request as held, unless it is already.
    pub fn ensure<'b>(place: &'b mut Option<Self>, relay: &'a Relay, why: &Fault) -> Result<&'b mut Self, Failure> {
        if let Some(held) = place {
            return Ok(held);
        }
        let others = relay.reporter.metrics.waiting.inc();
        let held = Self {
            relay,
            since: Instant::now(),
            deadline: None,
            backoff: BACKOFF.first,
        };
        if others >= HELD_MAX {
            let detail = format!("{why}; {HELD_MAX} requests wait for an owner already");
            return Err(Failure::Refused(why.cause.with(detail)));
        }
        relay.reporter.metrics.held.inc();
        Ok(place.insert(held))
    }

    /// Waits while this peer owns the key but admits no request.
    pub async fn turn_after(&mut self, pause: impl Future<Output = ()>) -> Option<SemaphorePermit<'a>> {
        self.restart_hold();
        let ((), turn) = self.relay.turn_after(self.since, pause).await?;
        Some(turn)
    }

    /// Records that the key had an owner until now.
    pub fn restart_hold(&mut self) {
        self.deadline = None;
    }

    /// Waits for the next attempt after one on the route `tried`. Returns `None` if the time is over.
    pub async fn next_turn(&mut self, key: Option<&[u8]>, tried: Option<&Route>) -> Option<SemaphorePermit<'a>> {
        let settings = &self.relay.settings;
        let deadline = *self
            .deadline
            .get_or_insert_with(|| Instant::now().min(self.since + settings.response_timeout) + settings.hold);
        // Only a new route helps a key that has no owner.
        let pause = if key.is_some() && tried.is_none() {
            self.relay.settings.hold
        } else {
            self.backoff
        };
        let turn = async {
            let changed = self.relay.router.route_changed(key.unwrap_or_default(), tried);
            self.backoff = match timeout(pause, changed).await {
                Ok(()) => BACKOFF.first,
                Err(_) => BACKOFF.after(self.backoff),
            };
            self.relay.turns.acquire().await.ok()
        };
        let turn = timeout_at(deadline, turn).await.ok()?;
        turn.filter(|_| Instant::now() < deadline)
    }
}

impl Drop for HeldRequest<'_> {
    fn drop(&mut self) {
        self.relay.reporter.metrics.waiting.dec();
    }
}

/// Runs an attempt, and gives its turn back as soon as it ends or proves slow.
pub(super) async fn in_turn<T>(turn: Option<SemaphorePermit<'_>>, mut attempt: impl Future<Output = T> + Unpin) -> T {
    if let Some(_turn) = turn
        && let Ok(result) = timeout(TURN_MAX, &mut attempt).await
    {
        return result;
    }
    attempt.await
}
