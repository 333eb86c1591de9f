//! Graceful stop: the peer keeps serving while the leader moves its shards away, and then leaves.

use std::time::Duration;

use proto::v1::presence::Condition;

use super::{Core, Leaving, Position};

/// The longest pause between heartbeats during a hand-over, so that a new leader learns of it quickly.
const HEARTBEAT_INTERVAL_MAX: Duration = Duration::from_millis(250);

/// The stage of a hand-over.
#[derive(Debug, Clone, Copy)]
pub(super) enum HandOver {
    /// Heartbeats have carried `HANDING_OVER` since this time, and none was answered yet.
    Announced(Duration),
    /// The leader accepted it at this position. An older view may lack shards that the peer owns.
    Accepted(Position),
}

impl Core {
    /// Returns the condition that heartbeats must carry while the peer stops; `None` before that.
    pub fn condition(&self) -> Option<Condition> {
        if self.leaving.is_some() {
            return Some(Condition::Leaving);
        }
        self.hand_over.map(|_| Condition::HandingOver)
    }

    /// Returns true once the peer has permanently stopped accepting requests.
    pub fn is_leaving(&self) -> bool {
        self.leaving.is_some()
    }

    pub(super) fn begin_hand_over(&mut self, now: Duration) {
        if self.condition().is_none() {
            self.hand_over = Some(HandOver::Announced(now));
            self.heartbeat_due = Some(now);
        }
    }

    /// Handles the response to a heartbeat that was sent at `sent`.
    pub(super) fn on_hand_over_response(&mut self, now: Duration, sent: Duration, position: Position) {
        match self.hand_over {
            None => return,
            Some(HandOver::Announced(since)) if sent >= since => self.hand_over = Some(HandOver::Accepted(position)),
            Some(HandOver::Announced(_) | HandOver::Accepted(_)) => {}
        }
        self.heartbeat_due = self.heartbeat_due.map(|due| due.min(now + HEARTBEAT_INTERVAL_MAX));
    }

    /// Handles a failed heartbeat. The peer waits for a leader only while it can still serve a shard.
    pub(super) fn on_hand_over_failure(&mut self, now: Duration) {
        if self.hand_over.is_none() {
            return;
        }
        let can_serve = self.lease_until() > Some(now) && self.needs_lease();
        if !can_serve {
            self.leave(now);
        }
    }

    pub(super) fn leave_if_handed_over(&mut self, now: Duration) {
        if let Some(HandOver::Accepted(position)) = self.hand_over
            && self.view_position >= Some(position)
            && !self.needs_lease()
        {
            self.leave(now);
        }
    }

    pub(super) fn leave(&mut self, now: Duration) {
        let (since, is_announced) = (now, false);
        self.leaving.get_or_insert(Leaving { since, is_announced });
        self.hand_over = None;
        self.heartbeat_due = Some(now);
    }

    /// Leaving ends the lease. A program that drains still needs it for the requests of a shard that left without waiting.
    fn needs_lease(&self) -> bool {
        self.has_shards() || (self.defers && !self.is_idle())
    }

    /// Returns true if the peer owns a shard or is the target of a move.
    fn has_shards(&self) -> bool {
        let mut shards = self.view.values();
        shards.any(|shard| shard.is_owner || shard.moving.is_some_and(|moving| moving.is_incoming))
    }
}
