//! The phases around the faults: the start of the services, and their recovery.

use std::time::Duration;

use api_client::methods;
use statemachine::FEATURE_LEVEL;

use super::{World, evidence::Recovery};
use crate::world::{Result, clock, layout::Region::East, simulation::PHASE_TIMEOUT};

/// The shortest recovery. It outlasts a lease, so no shard counts as served on a lease from before the faults' end.
const RECOVERY_MIN: Duration = Duration::from_secs(11);
const POLL: Duration = Duration::from_millis(100);

impl World {
    pub(super) fn set_up(&mut self) -> Result {
        self.power_on(&self.layout.nodes(East))?;
        self.run_until(PHASE_TIMEOUT, "the mesh to begin", |world| {
            let state = world.observer.state(East);
            state.is_some_and(|state| state.mesh.feature_level() == FEATURE_LEVEL)
        })?;
        for namespace in self.workload.namespaces.clone() {
            self.call::<methods::CreateNamespace>(East, namespace)??;
        }
        self.workload.has_started = true;
        self.start_routers()?;
        let regions = self.layout.regions().len();
        if regions > 1 {
            self.workload.evidence.has_passives = true;
            self.describe_regions()?;
            self.power_on(&self.layout.servers())?;
            self.run_until(PHASE_TIMEOUT, "all clusters and the witness to vote", |world| {
                let topology = world.observer.state(East).and_then(|state| state.mesh.topology());
                topology
                    .is_some_and(|topology| topology.voters.next.is_none() && topology.voters.current.len() > regions)
            })?;
        }
        self.wait_until_all_served()
    }

    pub(super) fn wait_until_all_served(&mut self) -> Result {
        self.run_until(PHASE_TIMEOUT, "every shard to be served", Self::is_all_served)
    }

    pub(super) fn is_all_served(&self) -> bool {
        let evidence = &self.workload.evidence;
        evidence.keys.iter().all(|key| evidence.is_served(key))
    }

    /// Waits until every shard is served, or the bound has passed. The operator does not help.
    pub(super) fn recover(&mut self) -> Result {
        let began = clock::now();
        loop {
            self.advance(POLL)?;
            let services = &self.workload;
            let excused = services.paused_until.max(services.impaired_until);
            let recovery = Recovery {
                from: excused.max(began),
                lease: services.lease_max,
                until: clock::now(),
            };
            let is_served = recovery.until >= began + RECOVERY_MIN && self.is_all_served();
            if is_served || recovery.until > recovery.from + recovery.bound() {
                self.workload.evidence.recovery = Some(recovery);
                return Ok(());
            }
        }
    }
}
