//! The role of a cluster in its mesh, and the refusals that follow from it.

use serde::{Deserialize, Serialize};

use crate::{Inactivity, Rejection, State, cluster::FenceCause, protection};

/// The role of a cluster, as its own log shows it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Role {
    /// It holds no mesh yet.
    Empty,
    /// The last timeline names it, and it holds no fence.
    Active,
    /// It follows another cluster.
    Passive,
    /// Its history may have been superseded.
    Fenced,
}

impl Role {
    /// Returns the role's name.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Empty => "empty",
            Self::Active => "active",
            Self::Passive => "passive",
            Self::Fenced => "fenced",
        }
    }
}

impl State {
    /// Returns this cluster's role. A mesh without a topology has one cluster, which is active.
    #[must_use]
    pub fn role(&self) -> Role {
        if self.mesh.mesh().is_none() {
            Role::Empty
        } else if self.cluster.fence().is_some() {
            Role::Fenced
        } else if self.mesh.topology().is_none() || self.mesh.active_cluster() == self.cluster.cluster() {
            Role::Active
        } else {
            Role::Passive
        }
    }

    /// Checks that this cluster has the active role. The mesh lease is not part of the state.
    ///
    /// # Errors
    /// [`Rejection::NotActive`].
    pub fn check_active(&self) -> Result<(), Rejection> {
        match self.role() {
            Role::Active => Ok(()),
            Role::Empty => Err(self.not_active(Inactivity::Empty)),
            Role::Passive => Err(self.not_active(Inactivity::Passive)),
            Role::Fenced => Err(self.not_active(Inactivity::Fenced)),
        }
    }

    /// Builds [`Rejection::NotActive`]. It names the active cluster if that is known and is not this one.
    #[must_use]
    pub fn not_active(&self, why: Inactivity) -> Rejection {
        let newer = self.cluster.fence().filter(|fence| fence.term > self.mesh.term());
        let (active, epoch) = match newer.map(|fence| (&fence.cause, fence.term.epoch)) {
            Some((FenceCause::Superseded { by }, epoch)) => (Some(by), epoch),
            Some((FenceCause::Recovered | FenceCause::RolledBack, epoch)) => (None, epoch),
            None => (self.mesh.active_cluster(), self.mesh.epoch()),
        };
        let active = active.filter(|active| Some(*active) != self.cluster.cluster());
        let enrolled = active.and_then(|active| self.mesh.enrolled(active));
        Rejection::NotActive {
            cluster: self.cluster.cluster().cloned(),
            why,
            active: active.cloned(),
            endpoints: enrolled.map(|found| found.api_endpoints.clone()).unwrap_or_default(),
            epoch,
        }
    }

    /// Applies an action's approval rule on a cluster that cannot stage requests. Other admins approve by running the
    /// same command, which leaves an endorsement in the cluster's trail.
    ///
    /// # Errors
    /// [`Rejection::SecondPersonNeeded`] if too few persons other than `actor` have endorsed the action.
    pub fn check_endorsed(&self, action: &str, target: &str, actor: &str, wall_ms: u64) -> Result<(), Rejection> {
        let approvers = protection::endorsers(&self.mesh, action).count();
        let others = self.cluster.endorsers(action, target, wall_ms);
        let others = others.filter(|other| *other != actor && protection::are_comparable(actor, other));
        let mut endorsers: Vec<String> = others.map(str::to_owned).collect();
        if endorsers.len() >= approvers {
            return Ok(());
        }
        endorsers.push(actor.to_owned());
        Err(Rejection::SecondPersonNeeded {
            action: action.to_owned(),
            endorsers,
            needed: approvers as u64 + 1,
        })
    }
}
