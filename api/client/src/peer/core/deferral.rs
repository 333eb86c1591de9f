//! Deferred stops: a moving shard stays served until the program has drained it.
//!
//! That is safe, because the next owner starts only after this peer's acknowledgement or the end of its lease.

use std::collections::BTreeMap;

use proto::v1::shard::r#move::Step;

use super::{Core, ServingGate, ShardKey, Token};

/// A move that waits for the program.
#[derive(Debug, Clone, Copy)]
pub(in crate::peer) struct Deferral {
    /// The revision at which the move began.
    pub begun: u64,
    is_drained: bool,
}

impl Core {
    /// Makes the stop of each moving shard wait for [`Core::mark_drained`].
    pub(in crate::peer) fn deferring(mut self, defers: bool) -> Self {
        self.defers = defers;
        self
    }

    /// Returns the served shards whose moves wait for the program.
    pub(in crate::peer) fn deferred(&self) -> &BTreeMap<ShardKey, Deferral> {
        &self.deferred
    }

    /// Lets the next event stop a shard, if that move still waits for it.
    pub(in crate::peer) fn mark_drained(&mut self, key: &ShardKey, begun: u64) {
        if let Some(deferral) = self.deferred.get_mut(key).filter(|deferral| deferral.begun == begun) {
            deferral.is_drained = true;
            self.dirty.add(key);
        }
    }

    /// Updates the deferral of a served shard. Returns true if it has one.
    pub(super) fn defer_stop(&mut self, gate: ServingGate, key: &ShardKey, token: Token) -> bool {
        let before = self.deferred.remove(key);
        let state = self.view.get(key).filter(|state| {
            let is_served =
                |served| state.shard.is_same(served) && Self::has_same_token(gate, token, self.token(state));
            self.defers && gate.is_confirmed() && state.is_owner && self.working.get(key).is_some_and(is_served)
        });
        let moving = state.and_then(|state| state.moving);
        let Some(moving) = moving.filter(|moving| moving.step == Step::Stopping) else {
            return false;
        };
        let begun = moving.begun;
        let is_drained = before.is_some_and(|before| before.is_drained && before.begun == begun);
        if !is_drained {
            self.deferred.insert(key.clone(), Deferral { begun, is_drained });
        }
        !is_drained
    }
}
