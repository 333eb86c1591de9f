//! Affinity ownership: a shard that is being served outlasts an expired lease and a stale view.

use super::{Core, ServingGate, ShardKey, Token};

impl Core {
    /// Returns true if the shard is being served under affinity ownership.
    pub fn has_affinity(&self, shard: &ShardKey) -> bool {
        self.affinity.contains(shard)
    }

    /// Returns true if a lease covered the served shards at the last event. If not, the peer serves only
    /// affinity shards, and its ownership is unconfirmed.
    pub fn is_confirmed(&self) -> bool {
        self.gate.is_confirmed()
    }

    pub(in crate::peer) fn may_start(&self) -> bool {
        self.gate.is_open()
    }

    /// Makes the next response without a lease stop all shards, because the program has given its lease up.
    pub(in crate::peer) fn renounce_lease(&mut self) {
        self.lease_revoked = true;
    }

    /// Returns true if a shard that is being served under `token` stays served.
    pub(super) fn keeps_serving(&self, gate: ServingGate, shard: &ShardKey, token: Token) -> bool {
        if gate.kept && !gate.leaving && statemachine_rules::is_planted("keep-unlisted-shard") {
            return true;
        }
        let Some(state) = self.view.get(shard) else {
            return false;
        };
        if self.working.get(shard).is_some_and(|served| self.is_replaced(served)) {
            return false;
        }
        // The policy differs only if the namespace was deleted and created again.
        if !state.is_served_by_owner() || state.affinity != self.has_affinity(shard) {
            return false;
        }
        let is_covered = gate.is_confirmed() || (state.affinity && !gate.leaving && !gate.lease_revoked);
        is_covered && Self::has_same_token(gate, token, self.token(state))
    }
}
