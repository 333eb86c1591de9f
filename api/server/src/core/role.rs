//! Checks of this cluster's role and lease.

use std::time::Duration;

use raft::{Consistency, View};
use statemachine::{Role, State};
use tokio::time::{Instant, timeout_at};

use super::Core;
use crate::{Error, error::endpoint};

/// Time for a follower to learn from its leader that their cluster has become active.
const CATCH_UP_WITHIN: Duration = Duration::from_millis(250);
/// Time for the successor of a frozen cluster to receive the hand-over.
const HAND_OVER_WITHIN: Duration = Duration::from_millis(500);

impl Core {
    /// Returns true if the mesh has a second cluster or a witness.
    pub(crate) fn has_topology(&self) -> bool {
        self.handle.view().state().mesh.topology().is_some()
    }

    /// Returns true if this cluster is passive, is fenced, or waits for its first copy.
    pub(crate) fn is_standby(&self) -> bool {
        match self.handle.view().state().role() {
            Role::Active => false,
            Role::Passive | Role::Fenced => !statemachine::is_planted("passive-leases"),
            // A node of the founding cluster is also empty while it is rebuilt.
            Role::Empty => !self.replication.follows().is_empty(),
        }
    }

    /// Refuses with `not_active` if this cluster is on standby.
    pub(crate) fn check_not_standby(&self) -> Result<(), Error> {
        if !self.is_standby() {
            return Ok(());
        }
        let view = self.handle.view();
        view.state().check_active().map_err(|rejection| {
            Error::from(rejection).with(|problem| {
                if view.state().role() == Role::Empty {
                    problem.endpoints = self
                        .replication
                        .follows()
                        .iter()
                        .map(|address| endpoint(address))
                        .collect();
                }
            })
        })
    }

    /// Runs [`Self::check_not_standby`] after a short wait, if this cluster may just be becoming active.
    pub(crate) async fn wait_until_active(&self, deadline: Instant) -> Result<(), Error> {
        if !self.is_leader() {
            let until = deadline.min(Instant::now() + CATCH_UP_WITHIN);
            // Without a quorum the node's own view decides.
            self.handle.read(Consistency::Linearizable, until).await.ok();
        }
        let is_settled = |state: &State| {
            let is_successor = state
                .mesh
                .failover()
                .is_some_and(|failover| failover.to == self.cluster);
            !(is_successor && state.mesh.is_frozen())
        };
        self.wait_for(deadline.min(Instant::now() + HAND_OVER_WITHIN), is_settled)
            .await;
        self.check_not_standby()
    }

    /// Returns this node's view once a condition holds, or at the deadline.
    pub(super) async fn wait_for(&self, deadline: Instant, condition: impl Fn(&State) -> bool) -> View {
        let mut applied = self.handle.watch_applied();
        loop {
            applied.borrow_and_update();
            let view = self.handle.view();
            if condition(view.state()) || !matches!(timeout_at(deadline, applied.changed()).await, Ok(Ok(()))) {
                return view;
            }
        }
    }

    /// Reads a state that contains every acknowledged write. Only the active cluster can, and only under its lease.
    pub(crate) async fn read_active(&self, deadline: Instant) -> Result<View, Error> {
        Ok(self.handle.read_active(deadline).await??)
    }

    /// Reads the mesh with the requested consistency.
    pub(crate) async fn read(&self, consistency: Consistency, deadline: Instant) -> Result<View, Error> {
        if consistency == Consistency::Linearizable {
            return self.read_active(deadline).await;
        }
        let view = self.handle.read(consistency, deadline).await?;
        // A cluster that is not seeded yet must not report an empty mesh.
        if view.state().role() == Role::Empty {
            self.check_not_standby()?;
        }
        Ok(view)
    }

    /// Returns the maximum age of a standby's data. Before any contact, this is the age of its last write.
    pub(crate) fn staleness(&self) -> Duration {
        self.replication.staleness().unwrap_or_else(|| {
            let written_ms = self.handle.view().state().mesh.stamp().wall_ms;
            Duration::from_millis(self.clock.wall_ms().saturating_sub(written_ms))
        })
    }

    /// Returns the time from `received` to the end of the mesh lease, or `None` if no lease is in force.
    pub(crate) fn lease_duration_from(&self, received: Instant) -> Option<Duration> {
        // Read first, so that a stall between the two readings shortens the result.
        let elapsed = received.elapsed();
        let view = self.handle.view();
        let topology = view.state().mesh.topology()?;
        let is_in_force = !topology.voters.current.is_empty() && view.state().role() != Role::Passive;
        let remaining = self.handle.mesh_lease().remaining();
        is_in_force.then(|| remaining.map_or(Duration::ZERO, |remaining| elapsed + remaining))
    }
}
