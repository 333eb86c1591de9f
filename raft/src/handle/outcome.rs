//! Determines the outcome of a proposal that a change of leader has interrupted.

use openraft::async_runtime::watch::WatchReceiver;
use statemachine::{Origin, Revision};
use tokio::time::{Instant, timeout_at};

use crate::consensus::propose::DISCARDED;
use crate::consensus::raft::wait_for_leader;
use crate::error::Error;
use crate::handle::{Consistency, Handle};

/// Maximum number of revisions that are searched for a client's discarded write. Many clients may search at once.
const SEARCHED_MAX: u64 = 1_024;

/// Identifies a proposal, so that [`Handle::was_recorded`] can find it in the history.
#[derive(Clone, Debug)]
pub struct Attempt {
    origin: Origin,
    /// The last revision before the proposal.
    after: Revision,
    seeded_at: u64,
}

impl Handle {
    /// Marks the start of a proposal. Call it before proposing.
    pub fn begin_attempt(&self, origin: &Origin) -> Attempt {
        let view = self.view();
        Attempt {
            origin: origin.clone(),
            after: view.position().revision,
            seeded_at: view.seeded_at(),
        }
    }

    /// Returns true if a unit with the attempt's origin was committed before this call. Returns `None` if more than
    /// `limit` revisions have passed, or the history since the attempt cannot be read.
    ///
    /// # Errors
    /// As a linearizable [`Handle::read`].
    pub async fn was_recorded(&self, attempt: &Attempt, limit: u64, deadline: Instant) -> Result<Option<bool>, Error> {
        let view = self.read(Consistency::Linearizable, deadline).await?;
        let (after, last) = (attempt.after, view.position().revision);
        if view.seeded_at() != attempt.seeded_at || last.0.saturating_sub(after.0) > limit {
            return Ok(None);
        }
        let origin = attempt.origin.clone();
        self.run_blocking(move || {
            let mut is_found = false;
            let searched = view.each_unit(after.next()..=last, |recorded| {
                is_found |= is_same_request(&recorded.unit.origin, &origin);
                Ok(())
            });
            searched.ok().map(|()| is_found)
        })
        .await
    }

    /// Names the new leader in a proposal's error, if the proposal is certain to have had no effect.
    ///
    /// That may be this node. It does not propose again by itself, because a controller's decision is only valid in the
    /// leadership in which it was made.
    pub(super) async fn redirect_if_not_applied(&self, error: Error, attempt: &Attempt, deadline: Instant) -> Error {
        match &error {
            Error::NotLeader { leader: None } => self.await_successor(deadline).await,
            // Another follower may still have the entry. It is lost once a later leader has committed without it.
            Error::Unavailable { reason, .. } if reason == DISCARDED => {
                if self.was_recorded(attempt, SEARCHED_MAX, deadline).await != Ok(Some(false)) {
                    return error;
                }
            }
            _ => return error,
        }
        Error::NotLeader { leader: self.leader() }
    }

    /// Waits for the result of a leadership transfer. Only a transfer starts an election so soon after leader contact.
    pub(super) async fn await_successor(&self, deadline: Instant) {
        let (raft, timing) = (&self.node.raft, &self.node.timing);
        let is_electing = raft.metrics().borrow_watched().current_leader.is_none();
        if is_electing
            && self
                .node
                .campaign
                .leader_contact
                .has_contact_within(timing.silence_timeout())
        {
            let until = deadline.min(Instant::now() + timing.election_duration());
            timeout_at(until, wait_for_leader(raft, |_| true)).await.ok();
        }
    }
}

/// Compares the fields that identify a request. Apply may shorten the others.
fn is_same_request(one: &Origin, other: &Origin) -> bool {
    (one.node, one.received_wall_ms, &one.actor, &one.request_id)
        == (other.node, other.received_wall_ms, &other.actor, &other.request_id)
}
