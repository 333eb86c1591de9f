//! The facts about stopped shards from which a server decides how long its requests may run, and whether it may save.

use std::collections::BTreeSet;

use super::Serving;
use crate::peer::{Shard, ShardKey, StopReason, core::Core, event::Action};

#[derive(Default)]
pub(super) struct Stops {
    /// The shards that have stopped because they were disabled. This peer still owns them.
    disabled: BTreeSet<ShardKey>,
    /// The shards that should be served and are not, as of the last heartbeat.
    pub(super) unstarted: Vec<Shard>,
    /// True if every shard that the peer should serve has begun to start.
    is_settled: bool,
}

impl Stops {
    pub(super) fn update(&mut self, core: &Core, actions: &[Action]) {
        self.is_settled = core.may_start() && !core.has_running_stop();
        for action in actions {
            if let Action::Start { shard, .. } | Action::Stop { shard, .. } = action {
                if core.is_disabled(shard) {
                    self.disabled.insert(shard.clone());
                } else {
                    self.disabled.remove(shard);
                }
            }
        }
    }
}

impl Serving {
    /// Returns true if no other peer can own a stopping shard's keys before its stop has ended, or the lease has.
    /// The program may save them until then.
    pub fn is_stop_awaited(&self, shard: &Shard, reason: StopReason) -> bool {
        match reason {
            StopReason::Moving | StopReason::Leaving | StopReason::Resized => true,
            StopReason::Lost => self.table.read().stops.disabled.contains(&shard.key),
            StopReason::Lease | StopReason::Token | StopReason::Epoch => false,
        }
    }

    /// Returns true if a stopping shard's keys wait to be served here again. It changes only with each heartbeat.
    pub fn is_start_waiting(&self, shard: &Shard) -> bool {
        let table = self.table.read();
        table.stops.unstarted.iter().any(|other| other.overlaps(shard))
    }

    /// Returns true if it is certain that the peer does not serve or start the key with this hash.
    ///
    /// Without a lease and a current view, or during a stop, the key may yet return.
    pub fn has_lost(&self, namespace: &str, hash: u64) -> bool {
        let table = self.table.read();
        let is_owned = table.entry_at(namespace, hash).is_some_and(|entry| !entry.is_reader());
        table.stops.is_settled && table.is_confirmed_now() && !is_owned
    }
}
