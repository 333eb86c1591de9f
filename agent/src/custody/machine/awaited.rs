//! Queries that explain a gate's wait. They decide nothing.

use std::time::Duration;

use super::{GateId, Machine, Phase, Purpose, Scope, Slot, WorkKind, ids};

/// The piece of work that a gate waits for.
pub(in crate::custody) struct AwaitedWork<'a, C> {
    pub slot: Slot,
    pub shard: Option<u32>,
    pub kind: WorkKind,
    pub age: Duration,
    pub cutter: &'a C,
}

impl<C> Machine<C> {
    pub fn count_work(&self) -> usize {
        self.work.len()
    }

    /// Returns the oldest request that a gate waits for, or else the oldest such stream.
    pub fn awaited_work(&self, now: Duration, id: GateId) -> Option<AwaitedWork<'_, C>> {
        let gate = self.gates.get(&id)?;
        let awaited = self
            .work
            .range(ids(&gate.scope))
            .filter(|((_, number), work)| match gate.phase {
                Phase::Admitting => {
                    *number < id
                        && work
                            .spared_until(self.limits, gate.since)
                            .is_none_or(|until| now < until)
                }
                Phase::Closing | Phase::Reopened => now < self.awaited_until(gate, work),
                Phase::Settling | Phase::Ended(_) => false,
            });
        let ((slot, _), work) = awaited.min_by_key(|(_, work)| (work.kind != WorkKind::Request, work.began))?;
        Some(AwaitedWork {
            slot: *slot,
            shard: work.grant.map(|grant| grant.shard),
            kind: work.kind,
            age: now - work.began,
            cutter: work.cutter.as_ref()?,
        })
    }

    /// Returns the gate that empties some keys, and the time since which it holds new work. A closed gate comes first.
    pub fn gate_over(&self, scope: &Scope) -> Option<(GateId, Option<Duration>)> {
        let slot = *scope.start();
        let gates = self
            .gates
            .iter()
            .filter(|(_, gate)| gate.purpose != Purpose::Start && gate.scope.contains(&slot));
        gates
            .map(|(id, gate)| (*id, gate.blocks(slot, false).then_some(gate.closed_at)))
            .min_by_key(|(_, closed_at)| closed_at.unwrap_or(Duration::MAX))
    }
}
