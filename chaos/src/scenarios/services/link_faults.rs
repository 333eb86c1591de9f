//! Held messages, packet loss and connection resets among servers, peers and routers.

use std::{ops::Range, time::Duration};

use rand::Rng;

use super::{World, fault_effects::Effect, faults::Fault};
use crate::world::{
    clock,
    impairment::faults::{HeldLeader, LinkFault},
};

/// The time from a leader's isolation to the release: around the end of the election, and of its requests' timeout.
const RELEASE_AFTER_MS: Range<u64> = 750..1_200;

impl World {
    /// Plans a fault of links, unless another one is running.
    pub(super) fn hit_links(&mut self, fault: Fault, length: Duration) -> Option<Effect> {
        if self
            .workload
            .schedule
            .running
            .iter()
            .any(|running| running.fault.hits_links())
        {
            return None;
        }
        let (impairments, now, mut hosts) = (&self.network.impairments, clock::now(), self.layout.servers());
        let kind = match fault {
            Fault::Loss => LinkFault::Loss,
            Fault::Reset => LinkFault::Reset,
            _ => LinkFault::Hold,
        };
        if fault == Fault::HoldLeader {
            let (leader, _) = self.leader(self.observer.active()).ok()?;
            let held = HeldLeader::isolate(impairments, &[leader], &hosts, now, &mut self.rng);
            let release = now + Duration::from_millis(self.rng.random_range(RELEASE_AFTER_MS));
            held.release(impairments, release, &mut self.rng);
        } else {
            let peers = self.workload.members.iter().flat_map(|slot| &slot.instances);
            hosts.extend(peers.map(|instance| instance.client.host));
            hosts.extend(self.workload.routers.iter().map(|router| router.client.host));
            let mut start = now;
            while start < now + length {
                start = kind.plan(impairments, &hosts, start, &mut self.rng);
            }
        }
        Some(Effect::Impaired(kind, kind.hits(impairments)))
    }
}
