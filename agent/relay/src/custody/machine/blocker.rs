//! Queries that explain a gate's wait. They decide nothing.

use std::time::Duration;

use super::{GateId, KeyHash, KeyRange, Machine, Purpose, WorkKind, gate::Phase, ids};

/// The piece of work that a gate waits for.
pub(in crate::custody) struct AwaitedWork<'a, C> {
    pub hash: KeyHash,
    pub shard: Option<u32>,
    pub kind: WorkKind,
    pub age: Duration,
    pub cut_handle: &'a C,
}

impl<C> Machine<C> {
    /// Returns the oldest request that a gate waits for, or else the oldest such stream.
    pub fn awaited_work(&self, now: Duration, id: GateId) -> Option<AwaitedWork<'_, C>> {
        let gate = self.gates.get(&id)?;
        let awaited = self
            .work
            .range(ids(&gate.keys))
            .filter(|((_, number), work)| match gate.phase {
                Phase::Open => {
                    *number < id
                        && work
                            .spared_until(self.limits, gate.since)
                            .is_none_or(|until| now < until)
                }
                Phase::Closed | Phase::Reopened => now < self.awaited_until(gate, work),
                Phase::Settling | Phase::Ended(_) => false,
            });
        let ((hash, _), work) = awaited.min_by_key(|(_, work)| (work.kind != WorkKind::Request, work.began))?;
        Some(AwaitedWork {
            hash: *hash,
            shard: work.claim.map(|claim| claim.shard),
            kind: work.kind,
            age: now - work.began,
            cut_handle: work.cut_handle.as_ref()?,
        })
    }

    /// Returns the gate that empties some keys, and the time since which it holds new work. A closed gate comes first.
    pub fn gate_over(&self, keys: &KeyRange) -> Option<(GateId, Option<Duration>)> {
        let hash = *keys.start();
        let gates = self
            .gates
            .iter()
            .filter(|(_, gate)| matches!(gate.purpose, Purpose::Move | Purpose::Stop) && gate.keys.contains(&hash));
        gates
            .map(|(id, gate)| (*id, gate.is_closed().then_some(gate.closed_at)))
            .min_by_key(|(_, closed_at)| closed_at.unwrap_or(Duration::MAX))
    }
}
