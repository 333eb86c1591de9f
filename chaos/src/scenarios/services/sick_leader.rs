//! The drill for a leader that half works, while nothing else fails.

use std::time::Duration;

use rand::seq::IndexedRandom;
use statemachine::{presence::ReplicatedHealth, record::ShardStatus};

use super::{World, evidence::OPEN, faults::Fault, keys::Key};
use crate::world::{Result, clock, findings::Findings, layout::Host};

/// Longer than the default lease.
const SICKNESS_LASTS: Duration = Duration::from_secs(11);
const REPLACED_WITHIN: Duration = Duration::from_secs(5);
const WRITE_EVERY: Duration = Duration::from_millis(500);

impl World {
    /// Checks that another node leads in time, and that no owner with the default lease stops.
    pub(super) fn sicken_leader(&mut self) -> Result<Findings> {
        let (active, mut findings) = (self.observer.active(), Findings::default());
        let faults = [Fault::HungDisk, Fault::SlowDisk, Fault::NodeCrawl];
        let fault = *faults.choose(&mut self.rng).ok_or("no fault exists")?;
        let (began, (sick, _)) = (clock::now(), self.leader(active)?);
        let client = self.client(Host::Operator, Host::Operator.uri(), active)?;
        let keys = self.workload.evidence.keys.iter().filter(|key| self.is_claimed(key));
        let mut resting = Vec::from_iter(keys.filter_map(|key| Some((key.clone(), self.resting_epoch(key)?))));
        let effect = self.hit_node(fault, sick).ok_or("the leader cannot take the fault")?;
        self.log_line(format!("fault {} hits the leader {sick}", fault.name()));
        while clock::now() < began + SICKNESS_LASTS {
            // The namespace exists, so this goes through the log and changes nothing.
            let (client, write) = (client.clone(), self.workload.namespaces[0].clone());
            self.clients
                .spawn(async move { client.create_namespace(write).await.ok() });
            self.advance(WRITE_EVERY)?;
            resting.retain(|(key, epoch)| self.resting_epoch(key) == Some(*epoch));
            let (age, stopped) = (
                clock::now() - began,
                resting.iter().find(|(key, _)| !self.is_claimed(key)),
            );
            findings.check(stopped.is_none(), || {
                format!("an owner has stopped {age:?} after {sick} fell sick")
            });
            if age >= REPLACED_WITHIN {
                let is_replaced = self.leader(active).is_ok_and(|(leader, _)| leader != sick);
                findings.check(is_replaced, || {
                    format!("no other node leads {age:?} after {sick} fell sick")
                });
            }
        }
        self.end_effect(effect)?;
        Ok(findings)
    }

    fn is_claimed(&self, key: &Key) -> bool {
        let mut claims = self.workload.evidence.claims().rev();
        claims.any(|claim| claim.until == OPEN && claim.fact.key == *key)
    }

    /// Returns the epoch of a key's shard, unless it is moving or its owner has chosen a short lease.
    fn resting_epoch(&self, key: &Key) -> Option<u64> {
        let mesh = &self.observer.state(self.observer.active())?.mesh;
        let shard = key.shard_in(mesh)?;
        let own_lease_ms = ReplicatedHealth::of(mesh.peer(shard.owner.as_ref()?)?).lease_ms;
        (shard.status == ShardStatus::Active && own_lease_ms.is_none()).then_some(shard.epoch)
    }
}
