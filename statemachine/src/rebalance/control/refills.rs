//! Finds the pools whose fills a hot key has distorted.
//!
//! Until a key has readers, it inflates every share. A fill then gives newcomers too much, and empties the key's owner.

use std::collections::{BTreeMap, BTreeSet};

use super::{Observation, history};
use crate::record::{PlanPurpose, PlanState, ShardId};

/// The time that the estimates need to follow a key's first readers.
const SETTLE_MS: u64 = 30_000;
/// A key may have been hot for this long before it got readers.
const HOT_BEFORE_MS: u64 = 60_000;

/// The shards with readers. Each has the mesh time at which it got them, and true once its pool has been judged.
#[derive(Debug, Default, Clone)]
pub(super) struct Refills(BTreeMap<ShardId, (u64, bool)>);

impl Refills {
    /// Returns the pools whose peers need one more fill now.
    pub fn observe(&mut self, input: &Observation<'_>) -> BTreeSet<usize> {
        let (mut earlier, mut pools) = (std::mem::take(&mut self.0), BTreeSet::new());
        for shard in input.mesh.shards_with_readers() {
            let (since_ms, is_judged) = earlier.remove(&shard.id).unwrap_or((input.now_ms(), false));
            let is_due = !is_judged && input.elapsed_ms(since_ms) >= SETTLE_MS;
            pools.extend(input.smoothed.namespace_pool(&shard.id.namespace).filter(|_| is_due));
            self.0.insert(shard.id.clone(), (since_ms, is_judged || is_due));
        }
        pools.retain(|pool| was_filled_lately(input, *pool));
        pools
    }

    /// Returns true if a pool's averages may still show a key without its readers.
    pub fn is_settling(&self, input: &Observation<'_>, pool: Option<usize>) -> bool {
        let mut settling = self
            .0
            .iter()
            .filter(|(_, (since_ms, _))| input.elapsed_ms(*since_ms) < 2 * SETTLE_MS);
        settling.any(|(shard, _)| input.smoothed.namespace_pool(&shard.namespace) == pool)
    }
}

/// Returns true if a pool's last plan is a recent fill that no operator has stopped.
fn was_filled_lately(input: &Observation<'_>, pool: usize) -> bool {
    let plans = input.mesh.plans_before(None);
    plans
        .take_while(|plan| input.elapsed_ms(plan.created_ms) < HOT_BEFORE_MS + SETTLE_MS)
        .filter(|plan| plan.started.is_some())
        .find(|plan| history::touches(input.mesh, plan, |peer| input.pool_of(peer) == Some(pool)))
        .is_some_and(|plan| plan.purpose == PlanPurpose::Newcomers && plan.state != PlanState::Cancelled)
}
