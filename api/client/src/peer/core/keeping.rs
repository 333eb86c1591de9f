//! Keeps shards served across a new epoch or history.
//!
//! The pause of leases guards against owners that only the lost history knew. A shard that this peer has served without
//! a break has no such rival. So its lease runs on, and keeping leases extend it. Neither lets a shard start.

use std::time::Duration;

use statemachine_rules::is_planted;

use super::{Action, Core, Lease, Position, ServingGate, ShardKey, Token};

#[derive(Debug, Default)]
pub(super) struct Keeping {
    /// The right to continue the served shards. Once it has lapsed, only a full lease renews it.
    pub(super) lease: Option<Lease>,
    /// The end of a keeping lease, with the position that the view must reach first.
    pub(super) offer: Option<(Position, Duration)>,
    /// The epoch of the served shards' tokens.
    token_epoch: u64,
    /// The last change of that epoch, if it had no break.
    unbroken: Option<(u64, u64)>,
}

impl Core {
    /// Returns the epoch of the lease under which the peer serves; 0 without one.
    pub fn lease_epoch(&self) -> u64 {
        let lease = self.keeping.lease.filter(|_| self.is_confirmed());
        lease.map_or(0, |lease| lease.epoch)
    }

    /// Returns the last two epochs of the peer's tokens, if it had a lease throughout.
    pub(in crate::peer) fn unbroken_epochs(&self) -> Option<(u64, u64)> {
        self.keeping.unbroken
    }

    /// Makes the core give a shard the token of a new epoch by [`Action::Resize`], if it was served without a break.
    /// Otherwise it stops the shard and starts it again.
    pub(in crate::peer) fn swapping_tokens(mut self, swaps_tokens: bool) -> Self {
        self.swaps_tokens = swaps_tokens;
        self
    }

    /// Continues a shard that is served under `token` with the token of the current epoch, if only that has changed.
    pub(super) fn swap_token(&mut self, gate: ServingGate, key: &ShardKey, token: Token) -> Option<Action> {
        let (before, mesh_epoch) = self.keeping.unbroken?;
        let next = Token { mesh_epoch, ..token };
        let is_continued = before == token.mesh_epoch && gate.is_open() && self.keeps_serving(gate, key, next);
        if !self.swaps_tokens || !is_continued {
            return None;
        }

        let shard = self.working.get(key)?.clone();
        self.serving.insert(key.clone(), next);
        Some(Action::Resize {
            old: vec![(shard.clone(), token)],
            new: vec![(shard, next)],
        })
    }

    /// An earlier offer stays, so that a view that always lags a little still reaches one.
    pub(super) fn offer_keeping(&mut self, position: Position, until: Duration) {
        self.keeping
            .offer
            .take_if(|(offered, _)| offered.epoch < position.epoch);
        self.keeping.offer.get_or_insert((position, until));
    }

    /// Updates the right to continue, given the gate's full lease. Returns true if shards depend on that right.
    pub(super) fn update_keeping(&mut self, now: Duration, gate: ServingGate) -> bool {
        let keeping = &mut self.keeping;
        keeping.lease.take_if(|lease| now >= lease.until);
        if gate.has_full_lease() {
            let before = std::mem::replace(&mut keeping.token_epoch, gate.epoch);
            if before != gate.epoch {
                keeping.unbroken = keeping.lease.map(|_| (before, gate.epoch));
            }
            (keeping.lease, keeping.offer) = (self.lease, None);
            return false;
        }
        keeping.lease.is_some()
    }

    /// Accepts a keeping lease, unless a stop is running or has failed. That shard's next owner waits only for the old lease.
    pub(super) fn extend_keeping(&mut self) {
        if !self.stopping.is_empty() || !self.stop_failed.is_empty() {
            return;
        }
        let (keeping, seen) = (&mut self.keeping, self.view_position);
        let reached = keeping
            .offer
            .take_if(|(position, _)| seen >= Some(*position) || is_planted("keep-on-old-view"));
        if let Some(((position, until), lease)) = reached.zip(keeping.lease.as_mut()) {
            (lease.until, lease.epoch) = (lease.until.max(until), position.epoch);
        }
    }

    /// Returns true if a shard that is served under a token needs no restart for the one in the view.
    /// A new mesh epoch alone restarts it only once the gate opens.
    pub(super) fn has_same_token(gate: ServingGate, served: Token, current: Token) -> bool {
        served == current || (!gate.is_open() && served.shard_epoch == current.shard_epoch)
    }
}
