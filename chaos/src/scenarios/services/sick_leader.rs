//! The drills for a leader that half works, while nothing else fails.

use std::time::Duration;

use harness::truth::FaultClass;
use rand::seq::IndexedRandom;
use statemachine::{presence::ReplicatedHealth, record::ShardStatus};

use super::{World, evidence::OPEN, faults::Fault, keys::Key};
use crate::world::{Result, clock, findings::Findings, layout::Host};

const SECOND: Duration = Duration::from_secs(1);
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

    /// Keeps a suspicion in the leader's log, while that leader loses and regains the mesh lease.
    ///
    /// The peer is heard in between. A lease from that time would outlast its death, which `one-owner` notices.
    pub(super) fn delay_suspicion(&mut self) -> Result {
        self.wait_until_all_served()?;
        let (began, active) = (clock::now(), self.observer.active());
        let ((leader, before), nodes) = (self.leader(active)?, self.layout.nodes(active));
        let slot = self.workload.members.iter().position(|one| !one.shards().is_empty());
        let peer = [self.workload.members[slot.ok_or("no peer has a shard")?].host];
        let servers = self.layout.servers();
        let outside = Vec::from_iter(servers.iter().copied().filter(|host| !nodes.contains(host)));
        self.cut(&peer, &servers);
        self.advance(3 * SECOND / 2)?;

        // The lease must outlast the suspicion's delay, and then end and return within 5 s of the hang below. After
        // that time the leader stops renewing it.
        self.cut(&nodes, &outside);
        self.advance(3 * SECOND / 2)?;

        // The remaining majority confirms the leader, but commits nothing without its disk.
        let mut effects = Vec::from_iter(self.hit_node(Fault::HungDisk, leader));
        for node in nodes.iter().filter(|node| **node != leader).take(nodes.len() / 2) {
            effects.extend(self.hit_node(Fault::NodeFreeze, *node));
        }
        let has_lapsed = self.wait_for(15 * SECOND, |world| !world.observer.is_serving(active))?;
        self.heal()?;
        let has_resumed = self.wait_for(5 * SECOND, |world| world.observer.is_serving(active))?;
        self.advance(4 * SECOND)?;
        // Another node may have taken over.
        if has_lapsed && has_resumed && self.leader(active).is_ok_and(|(_, now)| now.term == before.term) {
            self.count_fault("delayed-suspicion", true);
        }
        self.cut(&peer, &servers);
        effects.into_iter().try_for_each(|effect| self.end_effect(effect))?;
        self.advance(SICKNESS_LASTS)?;
        self.heal()?;
        self.record_fault("delayed-suspicion", FaultClass::Network, None, began..clock::now());
        self.wait_until_all_served()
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
