//! The conditions that apply to all shards.

use std::time::Duration;

use statemachine_rules::is_planted;

use super::{Core, ShardKey, Token};

#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(super) struct ServingGate {
    pub epoch: u64,
    pub leaving: bool,
    pub leased: bool,
    /// True if the served shards may continue, although none may start.
    pub kept: bool,
    pub lease_revoked: bool,
    /// True if the view is from the latest known epoch.
    has_current_view: bool,
    /// True if the view has reached `required_position`.
    is_caught_up: bool,
}

impl ServingGate {
    pub fn has_full_lease(self) -> bool {
        self.leased && self.has_current_view && self.is_caught_up
    }

    /// Returns true if the peer may start shards.
    pub fn is_open(self) -> bool {
        !self.leaving && self.has_full_lease()
    }

    /// Returns true if the peer may continue to serve exclusive shards.
    pub fn is_confirmed(self) -> bool {
        self.is_open() || (self.kept && !self.leaving)
    }
}

impl Core {
    pub(super) fn next_gate(&mut self, now: Duration) -> ServingGate {
        let mut gate = ServingGate {
            epoch: self.known.epoch,
            leaving: self.leaving.is_some(),
            leased: self.has_lease(now),
            kept: false,
            lease_revoked: self.lease_revoked,
            has_current_view: self.has_current_view(),
            is_caught_up: self.view_position.is_some_and(|seen| seen >= self.required_position),
        };
        gate.kept = self.update_keeping(now, gate);
        gate
    }

    /// Returns the token under which to start a shard, or `None` if it must not start.
    pub(super) fn serving_token(&self, gate: ServingGate, key: &ShardKey) -> Option<Token> {
        let may_start = gate.is_open() || (gate.is_confirmed() && is_planted("keep-starts-shards"));
        let shard = self
            .view
            .get(key)
            .filter(|shard| may_start && shard.is_served_by_owner());
        shard.map(|shard| self.token(shard))
    }
}
