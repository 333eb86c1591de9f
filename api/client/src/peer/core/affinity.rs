//! Affinity ownership: a shard that is being served outlasts an expired lease and a stale view.

use super::{Core, Gate, ShardKey, Token};

impl Core {
    /// Returns true if the shard is being served under affinity ownership.
    pub fn has_affinity(&self, shard: &ShardKey) -> bool {
        self.affinity.contains(shard)
    }

    /// Returns true if the lease was valid and the view current at the last event.
    /// If not, the peer serves only affinity shards, and merely believes that it owns them.
    pub fn is_confirmed(&self) -> bool {
        self.gate.is_open()
    }

    /// Makes affinity shards stop with the lease, because the program has given the lease up.
    pub(in crate::peer) fn renounce_affinity(&mut self) {
        self.denied = true;
    }

    /// Returns true if a shard that is being served under `token` stays served.
    pub(super) fn keeps_serving(&self, gate: Gate, shard: &ShardKey, token: Token) -> bool {
        let Some(seen) = self.view.get(shard) else {
            return false;
        };
        // The policy differs only if the namespace was deleted and created again.
        if !seen.is_served_by_owner() || seen.affinity != self.has_affinity(shard) {
            return false;
        }
        if gate.is_open() {
            return self.token(seen) == token;
        }
        // A new mesh epoch alone does not stop it: it restarts under the new token once the gate opens.
        seen.affinity && !gate.leaving && !gate.denied && seen.token.shard_epoch == token.shard_epoch
    }
}
