//! The leader's clocks, which every proposal carries.
//!
//! A new leader starts its mesh clock once it has applied all entries of earlier leaders. Only then does it know the
//! last stamp, from which [`statemachine::clock`] continues.

use statemachine::clock::MeshClock;
use statemachine::{Role, Stamp};
use tokio::time::{Instant, timeout};

use super::{LEASE_PAUSE, Proposer};
use crate::consensus::raft::{UNCONFIRMED, redirect_error};
use crate::error::Error;
use crate::state::view::View;

impl Proposer {
    /// Returns the leader's current mesh time and wall time. Until its mesh clock has started, that is an estimate.
    ///
    /// # Errors
    /// This node is not the leader.
    pub(crate) fn stamp(&self) -> Result<Stamp, Error> {
        Ok(self.stamp_in(self.leading_term()?))
    }

    /// Waits until this leader's mesh clock has started, and returns the stamp for a proposal.
    ///
    /// The wait delays no commit, because a proposal is applied after those entries anyway.
    pub(super) async fn stamp_for_proposal(&self, deadline: Instant) -> Result<Stamp, Error> {
        let confirm_by = deadline.min(Instant::now() + self.timing.election_duration());
        loop {
            let term = self.leading_term()?;
            if has_applied_term(&self.publisher.view(), term) {
                return Ok(self.stamp_in(term));
            }

            if let Some(fatal) = self.fatal.get() {
                return Err(Error::Fatal(fatal));
            }
            if Instant::now() + LEASE_PAUSE >= confirm_by && self.lead.is_leadership_unconfirmed() {
                return Err(Error::unavailable(UNCONFIRMED));
            }
            if Instant::now() >= deadline {
                return Err(Error::DeadlineExceeded { maybe_applied: false });
            }

            let mut applied = self.publisher.watch_applied();
            let wait = applied.wait_for(|_| has_applied_term(&self.publisher.view(), term));
            timeout(LEASE_PAUSE, wait).await.ok();
        }
    }

    /// Starts the mesh clock as soon as this node leads, so that it slews even without proposals.
    pub(crate) fn take_over_clock(&self) {
        // Losing leadership is not an error here.
        self.stamp().ok();
    }

    fn leading_term(&self) -> Result<u64, Error> {
        match self.raft.as_leader() {
            Ok(leader) => Ok(leader.term()),
            Err(forward) => Err(redirect_error(&forward, false)),
        }
    }

    fn stamp_in(&self, term: u64) -> Stamp {
        let view = self.publisher.view();
        let monotonic_ms = u64::try_from(self.clock.monotonic().as_millis()).unwrap_or(u64::MAX);
        let wall_ms = self.clock.wall_ms();
        let continued_ms = view.inner.last_stamp.mesh_time_at(monotonic_ms, wall_ms);
        if !has_applied_term(&view, term) {
            return Stamp {
                mesh_time_ms: continued_ms,
                wall_ms,
            };
        }

        // A promotion restarts the mesh clock from the last unit's time. Before that, it converged on this cluster's
        // wall clock.
        let clock_key = (term, matches!(view.state().role(), Role::Passive | Role::Fenced));
        let mut cached = self.mesh_clock.lock();
        let (_, clock) = match &mut *cached {
            Some(cached) if cached.0 == clock_key => cached,
            other => other.insert((clock_key, MeshClock::take_over(continued_ms, monotonic_ms))),
        };

        let mut mesh_time_ms = clock.now(monotonic_ms, wall_ms);
        let committed_ms = view.state().mesh.stamp().mesh_time_ms;
        if mesh_time_ms < committed_ms {
            // Another cluster has stamped a unit that was applied here.
            *clock = MeshClock::take_over(committed_ms, monotonic_ms);
            mesh_time_ms = committed_ms;
        }
        Stamp { mesh_time_ms, wall_ms }
    }
}

/// Returns true if the view has an entry of this term. Each leader begins its term with an empty entry.
fn has_applied_term(view: &View, term: u64) -> bool {
    view.inner.applied.is_some_and(|id| *id.leader_id >= term)
}
