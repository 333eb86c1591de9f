//! The leader's right to serve the mesh.
//!
//! Raft leadership shows only that no other node of this cluster writes. In a mesh with a topology the cluster must also
//! be active, and another cluster must not have taken over. The replication layer obtains that assurance and records
//! it here. Nothing here is stored, so a restarted process has to obtain it again.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use statemachine::record::VoterConfig;
use statemachine::{Inactivity, Rejection, Role, State, Term};
use tokio::sync::watch;
use tokio::time::{Instant, timeout_at};

use crate::consensus::lead::LeaderRole;
use crate::consensus::raft::{Raft, redirect_error};
use crate::env::Clock;
use crate::error::Error;
use crate::state::publish::Publisher;

/// Requests wait for a lease during this time after an election or a promotion. Later ones are refused at once.
const FIRST_LEASE_WITHIN: Duration = Duration::from_millis(1500);

/// A period in which one node leads the active cluster.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct ServingPeriod {
    /// The Raft term of the node's leadership.
    pub raft_term: u64,
    /// The mesh's term.
    pub term: Term,
}

/// A lease that a majority of each set in `voters` has promised.
struct Grant {
    period: ServingPeriod,
    voters: VoterConfig,
    until: Duration,
}

/// This node's right to serve the mesh. It requires the *cleared* flag, and also a lease if the mesh has settled
/// voters.
pub struct MeshLease {
    raft: Raft,
    publisher: Publisher,
    clock: Arc<dyn Clock>,
    grant: Mutex<Option<Grant>>,
    /// The latest period, and the end of the wait for its first lease.
    grace: Mutex<Option<(ServingPeriod, Instant)>>,
    serving: watch::Sender<Option<ServingPeriod>>,
}

impl MeshLease {
    pub(crate) fn new(lead: &LeaderRole, clock: Arc<dyn Clock>) -> Self {
        Self {
            raft: lead.raft.clone(),
            publisher: lead.publisher.clone(),
            clock,
            grant: Mutex::default(),
            grace: Mutex::default(),
            serving: watch::Sender::new(None),
        }
    }

    /// Records a lease that a majority of each set of `voters` has promised, up to `until` on [`Clock::monotonic`].
    ///
    /// It counts only in these two terms, and only while the mesh's settled voters are one of those sets. An extension
    /// that is older than the recorded one is ignored.
    pub fn extend(&self, raft_term: u64, term: Term, voters: &VoterConfig, until: Duration) {
        let new = Grant {
            period: ServingPeriod { raft_term, term },
            voters: voters.clone(),
            until,
        };
        let sort_key = |grant: &Grant| (grant.period, grant.voters.version, grant.until);
        let mut grant = self.grant.lock();
        if grant.as_ref().is_none_or(|old| sort_key(old) < sort_key(&new)) {
            *grant = Some(new);
        }
        drop(grant);
        self.publisher.gate_changes.send_replace(());
    }

    /// Records that this process has checked since its start that no other cluster has a newer history.
    pub fn mark_cleared_to_serve(&self) {
        self.publisher.mark_cleared_to_serve();
    }

    /// Returns true once this process is cleared: by [`MeshLease::mark_cleared_to_serve`], by committing the entry that
    /// made its cluster active, or by a leader that may serve.
    pub fn is_cleared_to_serve(&self) -> bool {
        self.publisher.is_cleared_to_serve()
    }

    /// Returns the time left of the lease, or `None` if this node needs none or holds none.
    pub fn remaining(&self) -> Option<Duration> {
        let view = self.publisher.view();
        lease_voters(view.state())?;
        self.remaining_in(view.state(), self.raft_term().ok()?)
    }

    /// Signals every extension, and every change of role, timeline, voters or the cleared flag. Expiry is not signalled.
    pub fn watch(&self) -> watch::Receiver<()> {
        self.publisher.gate_changes.subscribe()
    }

    fn raft_term(&self) -> Result<u64, Error> {
        let leader = self
            .raft
            .as_leader()
            .map_err(|forward| redirect_error(&forward, false))?;
        Ok(leader.term())
    }

    fn remaining_in(&self, state: &State, raft_term: u64) -> Option<Duration> {
        let settled = &lease_voters(state)?.current;
        let grant = self.grant.lock();
        let grant = grant
            .as_ref()
            .filter(|grant| grant.period == period(state, raft_term))?;
        // Every takeover needs a majority of the settled set, also during a change of voters.
        let blocks_takeover = grant.voters.sets().any(|set| set == settled);
        let left = grant.until.saturating_sub(self.clock.monotonic());
        (blocks_takeover && !left.is_zero()).then_some(left)
    }

    /// Checks that the leader of `raft_term` may serve at this instant. Without a topology there is no gate.
    pub(crate) fn check(&self, state: &State, raft_term: u64) -> Result<(), Rejection> {
        let is_check_disabled = state.role() == Role::Passive && statemachine::is_planted("passive-leases");
        if state.mesh.topology().is_none() || is_check_disabled {
            return Ok(());
        }
        state.check_active()?;
        if statemachine::is_planted("unchecked-mesh-lease") {
            return Ok(());
        }

        if lease_voters(state).is_some() && self.remaining_in(state, raft_term).is_none() {
            return Err(state.not_active(Inactivity::NoLease));
        }
        if !self.is_cleared_to_serve() {
            return Err(state.not_active(Inactivity::AwaitsContact));
        }
        Ok(())
    }

    /// Checks that this node leads and may serve, and returns its Raft term. A new leader waits for its first lease.
    pub(crate) async fn admit(&self, deadline: Instant) -> Result<Result<u64, Rejection>, Error> {
        let mut changes = self.watch();
        loop {
            let (raft_term, view) = (self.raft_term()?, self.publisher.view());
            let state = view.state();
            let Err(rejection) = self.check(state, raft_term) else {
                return Ok(Ok(raft_term));
            };
            let (now, grace_end) = (Instant::now(), self.grace_end(period(state, raft_term)));
            if state.role() != Role::Active || now >= grace_end {
                return Ok(Err(rejection));
            }
            if now >= deadline {
                return Err(Error::unavailable(
                    "the new leader is still contacting the other clusters",
                ));
            }
            timeout_at(grace_end.min(deadline), changes.changed()).await.ok();
        }
    }

    /// Runs [`MeshLease::admit`] for a confirmed read index. The role is only known once that index is applied.
    pub(crate) async fn admit_read(&self, index: u64, deadline: Instant) -> Result<Result<u64, Rejection>, Error> {
        let mut applied = self.publisher.watch_applied();
        let reached = timeout_at(deadline, applied.wait_for(|applied| *applied >= Some(index)));
        if !reached.await.is_ok_and(|reached| reached.is_ok()) {
            return Err(Error::unavailable("the leader has not applied its log yet"));
        }
        Ok(self.admit(deadline).await?.map(|_| index))
    }

    fn grace_end(&self, period: ServingPeriod) -> Instant {
        match &mut *self.grace.lock() {
            Some((known, end)) if *known >= period => *end,
            grace => grace.insert((period, Instant::now() + FIRST_LEASE_WITHIN)).1,
        }
    }

    /// Returns the present period if this node leads and may serve.
    pub(crate) fn serving(&self) -> Option<ServingPeriod> {
        let (raft_term, view) = (self.raft_term().ok()?, self.publisher.view());
        let state = view.state();
        (state.role() != Role::Empty && self.check(state, raft_term).is_ok()).then(|| period(state, raft_term))
    }

    /// Updates the watch of [`MeshLease::serving`], and starts the wait for a new period's first lease.
    pub(crate) fn publish_serving(&self, leads: bool) {
        if let Ok(raft_term) = self.raft_term() {
            self.grace_end(period(self.publisher.view().state(), raft_term));
        }
        let now = self.serving().filter(|_| leads);
        self.serving
            .send_if_modified(|known| std::mem::replace(known, now) != now);
    }

    pub(crate) fn watch_serving(&self) -> watch::Receiver<Option<ServingPeriod>> {
        self.serving.subscribe()
    }

    /// Returns true if this node would need the cleared flag to serve.
    pub(crate) fn needs_clearing(&self) -> bool {
        let view = self.publisher.view();
        let state = view.state();
        state.mesh.topology().is_some() && state.role() == Role::Active
    }
}

fn period(state: &State, raft_term: u64) -> ServingPeriod {
    let term = state.mesh.term();
    ServingPeriod { raft_term, term }
}

/// Returns the voters if this cluster is active and needs a lease. With no settled voters, only an operator can take over.
fn lease_voters(state: &State) -> Option<&VoterConfig> {
    let voters = &state.mesh.topology()?.voters;
    (state.role() == Role::Active && !voters.current.is_empty()).then_some(voters)
}
