//! The gate for automatic moves. Repairs, drains, reshapes and rebalance plans choose their moves, and it admits them.
//!
//! Manual moves pass only the concurrency limits, which apply checks for every move.

use std::collections::BTreeSet;

use super::{
    move_backoff::MoveBackoff,
    move_limits::RunningMoves,
    shards::{can_assign_without_move, has_serving_owner},
};
use crate::{MeshState, PeerId, record::Shard};

/// The reason why a move must wait.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Wait {
    /// Crashes have followed the shard from owner to owner.
    Crashed,
    /// The shard's last start or move failed.
    Failed,
    /// The target is in backoff, or its one trial move is running.
    Target,
    /// A concurrency limit is reached.
    Limit,
}

impl Wait {
    /// Returns true if the shard itself is the reason.
    #[must_use]
    pub const fn is_for_shard(self) -> bool {
        match self {
            Self::Crashed | Self::Failed => true,
            Self::Target | Self::Limit => false,
        }
    }
}

/// Admits the moves of one pass.
#[derive(Debug)]
pub struct Gate<'a> {
    mesh: &'a MeshState,
    backoff: &'a MoveBackoff,
    now_ms: u64,
    /// The running and the admitted moves.
    running: RunningMoves,
    /// The peers whose trial move was admitted.
    on_trial: BTreeSet<PeerId>,
}

impl<'a> Gate<'a> {
    /// Creates the gate for this state, the leader's memory of failures, and this mesh time.
    #[must_use]
    pub fn new(mesh: &'a MeshState, backoff: &'a MoveBackoff, now_ms: u64) -> Self {
        Self {
            mesh,
            backoff,
            now_ms,
            running: RunningMoves::now(mesh),
            on_trial: BTreeSet::new(),
        }
    }

    /// Checks a move. Without a target, checks only the rules that hold for every target.
    ///
    /// # Errors
    /// The reason to wait.
    pub fn check(&self, shard: &Shard, to: Option<&PeerId>) -> Result<(), Wait> {
        let Self {
            mesh, backoff, now_ms, ..
        } = *self;
        if mesh.is_braked(&shard.id, now_ms) {
            return Err(Wait::Crashed);
        }
        if backoff.shards.must_wait(mesh, shard, to, now_ms) {
            return Err(Wait::Failed);
        }
        // For a shard that is not served, a peer in backoff is better than none.
        let is_avoided = |to| backoff.is_avoided(mesh, to, now_ms) || self.on_trial.contains(to);
        if to.is_some_and(is_avoided) && has_serving_owner(mesh, shard) {
            return Err(Wait::Target);
        }
        let fits = self.running.can_move_from_owner(mesh, shard) && to.is_none_or(|to| !self.is_at_limit(to));
        fits.then_some(()).ok_or(Wait::Limit)
    }

    /// Checks a move, and counts it if it may begin.
    ///
    /// # Errors
    /// The reason to wait.
    pub fn admit(&mut self, shard: &Shard, to: &PeerId) -> Result<(), Wait> {
        self.check(shard, Some(to))?;
        if !can_assign_without_move(self.mesh, shard, to) {
            self.running.add(self.mesh, shard, to);
        }
        if self.backoff.needs_trial(to) && has_serving_owner(self.mesh, shard) {
            self.on_trial.insert(to.clone());
        }
        Ok(())
    }

    /// Returns true if a peer may take part in no further move.
    pub(super) fn is_at_limit(&self, peer: &PeerId) -> bool {
        !self.running.is_below_peer_limit(self.mesh, peer)
    }
}
