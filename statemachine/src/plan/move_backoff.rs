//! The leader's one memory of failed moves: of their shards, and of the targets that refuse them.
//!
//! A target that cannot prepare either refuses at once or never responds. In both cases it remains the best placement
//! for the shard, and the state does not record the attempt. The leader therefore tracks failures as soft state,
//! bounded by the number of peers and shards. A new leader starts without it, and may repeat a few failed moves.

use std::collections::{BTreeMap, BTreeSet};

use statemachine_rules::backoff::Backoff;

use super::{move_limits::MoveStart, shard_troubles::ShardTroubles, shards::may_receive};
use crate::{
    MeshState, PeerId, Revision,
    record::{MoveCause, MoveStep, Shard, ShardId},
};

/// A peer that refuses this many different shards in a row is avoided. With fewer, the shards are the likelier cause.
const REFUSED_MAX: usize = 3;
/// The backoff of a peer, in mesh time. It doubles with each further failure.
const BACKOFF: Backoff = Backoff::from_secs(5, 300);
/// A planned move that has not begun after this time never will, in ms.
const PLANNED_FOR_MS: u64 = 5_000;

/// Tracks moves, and backs off from peers to which they failed.
#[derive(Debug, Default, Clone)]
pub struct MoveBackoff {
    tracked: BTreeMap<ShardId, TrackedMove>,
    backoffs: BTreeMap<PeerId, PeerRefusals>,
    /// The mesh time of the last update.
    updated_ms: u64,
    /// The shards that fail.
    pub shards: ShardTroubles,
}

/// A move that was planned or observed.
#[derive(Debug, Clone)]
struct TrackedMove {
    to: PeerId,
    /// The shard's epoch when the move was observed. A different epoch means that another command changed the shard.
    epoch: u64,
    cause: MoveCause,
    progress: MoveProgress,
}

/// A move's progress when it was last observed.
#[derive(Debug, Clone, Copy)]
enum MoveProgress {
    /// The move was about to begin, and the shard's record had this version.
    Planned { version: u64, at_ms: u64 },
    /// The move was running.
    Step(Revision, MoveStep),
}

/// The refusals of a peer since its last successful move.
#[derive(Debug, Default, Clone)]
struct PeerRefusals {
    /// At most [`REFUSED_MAX`] shards.
    refused: BTreeSet<ShardId>,
    last_ms: u64,
    /// The number of backoffs so far.
    count: u32,
    until_ms: u64,
}

impl PeerRefusals {
    /// Returns false if only new plans avoid the peer. They do so after one refusal, because that can fail a whole plan.
    fn is_for_all_moves(&self) -> bool {
        self.refused.len() == REFUSED_MAX
    }

    /// Records a refusal, which may start or double the backoff. Moves that fail during a backoff began before it, so
    /// they do not count again.
    fn add(&mut self, shard: ShardId, cause: MoveCause, now_ms: u64) {
        self.last_ms = now_ms;
        if self.refused.len() < REFUSED_MAX {
            self.refused.insert(shard);
        }
        if (self.is_for_all_moves() || cause == MoveCause::Balanced) && now_ms >= self.until_ms {
            self.until_ms = now_ms.saturating_add(BACKOFF.delay_ms(self.count));
            self.count = self.count.saturating_add(1);
        }
    }
}

/// The outcome of a tracked move.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum MoveOutcome {
    Succeeded,
    /// The move was aborted before the target was ready. This includes manual cancellation, so that a cancelled move
    /// does not restart at once.
    Refused,
    /// The move was aborted while it waited for the source to stop.
    Unstopped,
    /// The move has not begun yet.
    Pending,
    /// The move is running, never began, or ended for a reason unrelated to its target.
    Other,
}

impl TrackedMove {
    fn outcome(&self, mesh: &MeshState, shard: &Shard, now_ms: u64) -> MoveOutcome {
        if shard.owner.as_ref() == Some(&self.to) {
            return MoveOutcome::Succeeded;
        }
        let is_aborted = match self.progress {
            MoveProgress::Planned { version, at_ms }
                if shard.meta.version == version && now_ms < at_ms + PLANNED_FOR_MS =>
            {
                return MoveOutcome::Pending;
            }
            // Beginning and ending the move each increment the version.
            MoveProgress::Planned { version, .. } => {
                shard.meta.version > version.saturating_add(1) && shard.moving.is_none()
            }
            MoveProgress::Step(begun, _) => shard.moving.as_ref().is_none_or(|moving| moving.begun != begun),
        };
        // Moves to a draining or dead target, and those of a braked shard, are cancelled. That is no refusal.
        let is_excused = !may_receive(mesh, &self.to) || mesh.is_braked(&shard.id, now_ms);
        match self.progress {
            _ if !is_aborted || is_excused || shard.epoch != self.epoch => MoveOutcome::Other,
            MoveProgress::Step(_, MoveStep::Stopping) => MoveOutcome::Unstopped,
            MoveProgress::Step(_, MoveStep::Preparing) | MoveProgress::Planned { .. } => MoveOutcome::Refused,
        }
    }
}

impl MoveBackoff {
    /// Updates the backoffs from the outcomes of tracked moves, and tracks the moves that are running now.
    pub fn update_backoffs(&mut self, mesh: &MeshState, now_ms: u64) {
        self.updated_ms = now_ms;
        for (id, tracked) in std::mem::take(&mut self.tracked) {
            let Some(shard) = mesh.shard(&id) else { continue };
            match tracked.outcome(mesh, shard, now_ms) {
                MoveOutcome::Succeeded => {
                    self.backoffs.remove(&tracked.to);
                    self.shards.record_move(shard);
                }
                MoveOutcome::Refused => {
                    self.shards.record_failure(&id, Some(&tracked.to), now_ms);
                    self.backoffs
                        .entry(tracked.to)
                        .or_default()
                        .add(id, tracked.cause, now_ms);
                }
                MoveOutcome::Unstopped => self.shards.record_failure(&id, None, now_ms),
                MoveOutcome::Pending => drop(self.tracked.insert(id, tracked)),
                MoveOutcome::Other => {}
            }
        }
        self.shards.update(mesh, now_ms);
        // A peer that has been down since its last refusal starts afresh.
        self.backoffs.retain(|peer, backoff| {
            mesh.peer(peer)
                .is_some_and(|peer| peer.health_since_ms <= backoff.last_ms)
        });
        for shard in mesh.moving_shards() {
            let Some(moving) = &shard.moving else { continue };
            let tracked = TrackedMove {
                to: moving.to.clone(),
                epoch: shard.epoch,
                cause: moving.cause,
                progress: MoveProgress::Step(moving.begun, moving.step),
            };
            self.tracked.insert(shard.id.clone(), tracked);
        }
    }

    /// Tracks moves that are about to begin, because they may end before the next [`MoveBackoff::update_backoffs`].
    pub fn track_planned(&mut self, mesh: &MeshState, moves: &[MoveStart]) {
        for (id, epoch, to, cause) in moves {
            let Some(shard) = mesh.shard(id) else { continue };
            let tracked = TrackedMove {
                to: to.clone(),
                epoch: *epoch,
                cause: *cause,
                progress: MoveProgress::Planned {
                    version: shard.meta.version,
                    at_ms: self.updated_ms,
                },
            };
            self.tracked.insert(id.clone(), tracked);
        }
    }

    /// Returns true if a peer's backoff is running, and holds for all moves.
    pub(crate) fn is_in_backoff(&self, peer: &PeerId, now_ms: u64) -> bool {
        self.backoffs
            .get(peer)
            .is_some_and(|backoff| backoff.is_for_all_moves() && now_ms < backoff.until_ms)
    }

    /// Returns true if a peer gets no shards now: its backoff has not ended, or a trial move to it is running.
    pub(super) fn is_avoided(&self, mesh: &MeshState, peer: &PeerId, now_ms: u64) -> bool {
        self.is_in_backoff(peer, now_ms) || (self.needs_trial(peer) && mesh.incoming_count(peer) > 0)
    }

    /// Returns the peers that get no shards now.
    #[must_use]
    pub fn peers_in_backoff(&self, mesh: &MeshState, now_ms: u64) -> BTreeSet<&PeerId> {
        self.backoffs
            .keys()
            .filter(|peer| self.is_avoided(mesh, peer, now_ms))
            .collect()
    }

    /// Returns the peers that a new plan gives no shards, each with the mesh time at which that ends.
    ///
    /// Each backoff is extended by `extra_ms`.
    pub(crate) fn peers_left_out_of_plans(&self, extra_ms: u64, now_ms: u64) -> BTreeMap<PeerId, u64> {
        let ends = self.backoffs.iter().filter_map(|(peer, backoff)| {
            let until_ms = backoff.until_ms + extra_ms;
            (backoff.count > 0 && now_ms < until_ms).then(|| (peer.clone(), until_ms))
        });
        ends.collect()
    }

    /// Returns true if, after its backoff, a peer must complete one trial move before it gets more.
    pub(super) fn needs_trial(&self, peer: &PeerId) -> bool {
        self.backoffs.get(peer).is_some_and(PeerRefusals::is_for_all_moves)
    }

    /// Returns the time until the next backoff of a peer ends, in ms, or `None` if none is running.
    #[must_use]
    pub fn next_expiry_ms(&self, now_ms: u64) -> Option<u64> {
        let left = self
            .backoffs
            .values()
            .map(|backoff| backoff.until_ms.saturating_sub(now_ms));
        left.filter(|left| *left > 0).min()
    }
}
