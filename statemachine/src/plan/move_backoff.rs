//! Backoff after failed moves: for the shard, and for a target that refuses several shards.
//!
//! A target that cannot prepare either refuses at once or never responds. In both cases it remains the best placement
//! for the shard, and the state does not record the attempt. The leader therefore tracks failures as soft state,
//! bounded by the number of peers and shards. A new leader starts without it, and may repeat a few failed moves.

use std::collections::{BTreeMap, BTreeSet};

use super::{move_limits::MoveStart, shard_troubles::ShardTroubles, shards::may_receive};
use crate::{
    MeshState, PeerId, Revision,
    record::{MoveCause, MoveStep, Shard, ShardId},
};

/// A peer that refuses this many different shards in a row is avoided. With fewer, the shards are the likelier cause.
const REFUSED_MAX: usize = 3;
/// The first backoff of a peer, in ms of mesh time. It doubles with each further failure.
const BACKOFF_MIN_MS: u64 = 5_000;
/// Maximum backoff, in ms of mesh time.
const BACKOFF_MAX_MS: u64 = 300_000;

/// Tracks moves, and backs off from peers to which they failed.
#[derive(Debug, Default, Clone)]
pub struct MoveBackoff {
    tracked: BTreeMap<ShardId, TrackedMove>,
    /// The shards that each peer has refused since its last successful move; at most [`REFUSED_MAX`].
    refused: BTreeMap<PeerId, BTreeSet<ShardId>>,
    backoffs: BTreeMap<PeerId, Backoff>,
    /// The shards that fail, or crash their owners.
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
    Planned(u64),
    /// The move was running.
    Step(Revision, MoveStep),
}

/// The backoff of a peer to which a move failed, with no successful move since.
#[derive(Debug, Default, Clone, Copy)]
struct Backoff {
    failures: u32,
    until_ms: u64,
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
    /// The move is running, never began, or ended for a reason unrelated to its target.
    Other,
}

impl TrackedMove {
    fn outcome(&self, mesh: &MeshState, shard: &Shard) -> MoveOutcome {
        if shard.owner.as_ref() == Some(&self.to) {
            return MoveOutcome::Succeeded;
        }
        let (is_aborted, is_running) = match self.progress {
            // Beginning and ending the move each increment the version.
            MoveProgress::Planned(version) => (
                shard.meta.version > version.saturating_add(1),
                shard.moving.as_ref().is_some_and(|moving| moving.to == self.to),
            ),
            MoveProgress::Step(begun, _) => (true, shard.moving.as_ref().is_some_and(|moving| moving.begun == begun)),
        };
        // Moves to a draining or dead target are cancelled. That does not count as a refusal.
        match self.progress {
            _ if !is_aborted || is_running || !may_receive(mesh, &self.to) || shard.epoch != self.epoch => {
                MoveOutcome::Other
            }
            MoveProgress::Step(_, MoveStep::Stopping) => MoveOutcome::Unstopped,
            MoveProgress::Step(_, MoveStep::Preparing) | MoveProgress::Planned(_) => MoveOutcome::Refused,
        }
    }
}

impl MoveBackoff {
    /// Updates the backoffs from the outcomes of tracked moves, and tracks the moves that are running now.
    pub fn update_backoffs(&mut self, mesh: &MeshState, now_ms: u64) {
        for (id, tracked) in std::mem::take(&mut self.tracked) {
            let Some(shard) = mesh.shard(&id) else { continue };
            match tracked.outcome(mesh, shard) {
                MoveOutcome::Succeeded => {
                    self.refused.remove(&tracked.to);
                    self.backoffs.remove(&tracked.to);
                    self.shards.record_move(shard, tracked.cause, now_ms);
                }
                MoveOutcome::Refused => {
                    self.shards.record_failure(&id, Some(&tracked.to), now_ms);
                    let refused = self.refused.entry(tracked.to.clone()).or_default();
                    if refused.len() < REFUSED_MAX {
                        refused.insert(id);
                    }
                    if refused.len() >= REFUSED_MAX {
                        self.record_failure(tracked.to, now_ms);
                    }
                }
                MoveOutcome::Unstopped => self.shards.record_failure(&id, None, now_ms),
                MoveOutcome::Other => {}
            }
        }
        self.shards.update(mesh, now_ms);
        self.refused.retain(|peer, _| mesh.peer(peer).is_some());
        self.backoffs.retain(|peer, _| mesh.peer(peer).is_some());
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
                progress: MoveProgress::Planned(shard.meta.version),
            };
            self.tracked.insert(id.clone(), tracked);
        }
    }

    /// Starts or doubles a peer's backoff. Moves that fail during a backoff began before it, so they do not count
    /// again.
    fn record_failure(&mut self, peer: PeerId, now_ms: u64) {
        let backoff = self.backoffs.entry(peer).or_default();
        if backoff.failures > 0 && now_ms < backoff.until_ms {
            return;
        }
        let wait_ms = BACKOFF_MIN_MS
            .saturating_mul(1 << backoff.failures.min(16))
            .min(BACKOFF_MAX_MS);
        backoff.failures = backoff.failures.saturating_add(1);
        backoff.until_ms = now_ms.saturating_add(wait_ms);
    }

    /// Returns the peers that get no shards now: their backoff has not ended, or a trial move to them is running.
    #[must_use]
    pub fn peers_in_backoff(&self, mesh: &MeshState, now_ms: u64) -> BTreeSet<&PeerId> {
        let backoffs = self.backoffs.iter();
        let avoided =
            backoffs.filter(|(peer, backoff)| now_ms < backoff.until_ms || mesh.moving_to(peer).next().is_some());
        avoided.map(|(peer, _)| peer).collect()
    }

    /// Returns true if, after its backoff, a peer must complete one trial move before it gets more.
    #[must_use]
    pub fn needs_trial(&self, peer: &PeerId) -> bool {
        self.backoffs.contains_key(peer)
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
