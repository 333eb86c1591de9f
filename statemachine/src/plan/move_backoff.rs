//! Backoff for peers to which moves have failed.
//!
//! A target that cannot prepare either refuses at once or never responds. In both cases it remains the best placement
//! for the shard, and the state does not record the attempt. The leader therefore tracks failures as soft state,
//! bounded by the number of peers and running moves. A new leader starts without it, and may repeat a few failed moves.

use std::collections::{BTreeMap, BTreeSet};

use super::{move_limits::MoveStart, shards::may_keep_shards};
use crate::{
    MeshState, PeerId, Revision,
    record::{MoveStep, Shard, ShardId},
};

/// The backoff after the first failed move to a peer, in ms of mesh time. It doubles with each further failure.
const BACKOFF_MIN_MS: u64 = 5_000;
/// Maximum backoff, in ms of mesh time.
const BACKOFF_MAX_MS: u64 = 300_000;

/// Tracks moves, and backs off from peers to which they failed.
#[derive(Debug, Default, Clone)]
pub struct MoveBackoff {
    tracked: BTreeMap<ShardId, TrackedMove>,
    backoffs: BTreeMap<PeerId, Backoff>,
}

/// A move that was planned or observed.
#[derive(Debug, Clone)]
struct TrackedMove {
    to: PeerId,
    /// The shard's epoch when the move was observed. A different epoch means that another command changed the shard.
    epoch: u64,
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
            MoveProgress::Step(begun, step) => (
                step == MoveStep::Preparing,
                shard.moving.as_ref().is_some_and(|moving| moving.begun == begun),
            ),
        };
        // Moves to a draining or dead target are cancelled. That does not count as a refusal.
        match is_aborted && !is_running && may_keep_shards(mesh, &self.to) && shard.epoch == self.epoch {
            true => MoveOutcome::Refused,
            false => MoveOutcome::Other,
        }
    }
}

impl MoveBackoff {
    /// Updates the backoffs from the outcomes of tracked moves, and tracks the moves that are running now.
    pub fn update_backoffs(&mut self, mesh: &MeshState, now_ms: u64) {
        let tracked = std::mem::take(&mut self.tracked);
        let outcomes: Vec<(PeerId, MoveOutcome)> = tracked
            .into_iter()
            .filter_map(|(id, tracked)| {
                let outcome = tracked.outcome(mesh, mesh.shard(&id)?);
                Some((tracked.to, outcome))
            })
            .collect();
        // Handle successes first, so that a peer that accepts one shard and refuses another is avoided.
        for (peer, outcome) in &outcomes {
            if *outcome == MoveOutcome::Succeeded {
                self.backoffs.remove(peer);
            }
        }
        for (peer, outcome) in outcomes {
            if outcome == MoveOutcome::Refused {
                self.record_failure(peer, now_ms);
            }
        }
        self.backoffs.retain(|peer, _| mesh.peer(peer).is_some());
        for shard in mesh.moving_shards() {
            let Some(moving) = &shard.moving else { continue };
            let tracked = TrackedMove {
                to: moving.to.clone(),
                epoch: shard.epoch,
                progress: MoveProgress::Step(moving.begun, moving.step),
            };
            self.tracked.insert(shard.id.clone(), tracked);
        }
    }

    /// Tracks moves that are about to begin, because they may end before the next [`MoveBackoff::update_backoffs`].
    pub fn track_planned(&mut self, mesh: &MeshState, moves: &[MoveStart]) {
        for (id, epoch, to, _) in moves {
            let Some(shard) = mesh.shard(id) else { continue };
            let tracked = TrackedMove {
                to: to.clone(),
                epoch: *epoch,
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

    /// Returns the time until the next backoff ends, in ms, or `None` if none is running.
    #[must_use]
    pub fn next_expiry_ms(&self, now_ms: u64) -> Option<u64> {
        let left = self
            .backoffs
            .values()
            .map(|backoff| backoff.until_ms.saturating_sub(now_ms));
        left.filter(|left| *left > 0).min()
    }
}
