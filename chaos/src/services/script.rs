//! The phases around the faults: the start of the services, and their recovery.

use std::time::Duration;

use api_client::methods;
use proto::v1;
use statemachine::FEATURE_LEVEL;

use super::{World, evidence::Recovery};
use crate::{
    clock,
    stepped::{Result, layout::Region::East, world::PHASE_TIMEOUT},
};

/// The shortest recovery. It outlasts a lease, so no shard counts as served on a lease from before the faults' end.
const RECOVERY_MIN: Duration = Duration::from_secs(11);
/// The time after the faults at which the operator looks for a mass silence, and the time between two looks.
const ALARM_INTERVAL: Duration = Duration::from_secs(20);
const POLL: Duration = Duration::from_millis(100);
const SILENT_PERCENT: &str = "presence.silent_percent";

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
        self.run_until(PHASE_TIMEOUT, "every shard to be served", Self::is_all_served)
    }

    fn is_all_served(&self) -> bool {
        let evidence = &self.workload.evidence;
        evidence.shards.iter().all(|shard| evidence.is_served(shard))
    }

    /// Waits until every shard is served, or the bound has passed. Only a mass silence gets the operator's help.
    pub(super) fn recover(&mut self) -> Result {
        let began = clock::now();
        let (mut helped_at, mut next_look) = (None, began + ALARM_INTERVAL);
        loop {
            self.advance(POLL)?;
            let services = &self.workload;
            let excused = services.paused_until.max(services.impaired_until);
            let recovery = Recovery {
                from: excused.max(helped_at.unwrap_or(began)),
                lease: services.lease_max,
                until: clock::now(),
            };
            let is_served = recovery.until >= began + RECOVERY_MIN && self.is_all_served();
            if is_served || recovery.until > recovery.from + recovery.bound() {
                self.workload.evidence.recovery = Some(recovery);
                return Ok(());
            }
            if helped_at.is_none() && recovery.until >= next_look {
                next_look += ALARM_INTERVAL;
                helped_at = self.end_mass_silence()?.then(clock::now);
            }
        }
    }

    /// Raises the threshold if the alarm is on, as the runbook for dead peers says. Returns true if it was on.
    fn end_mass_silence(&mut self) -> Result<bool> {
        let active = self.observer.active();
        let alarms = self.call::<methods::ListAlarms>(active, v1::ListAlarmsRequest {})??;
        if alarms.items.iter().all(|alarm| alarm.name != "MASS_SILENCE") {
            return Ok(false);
        }
        self.log_line(format!("the operator sees a mass silence, and raises {SILENT_PERCENT}"));
        let request = v1::PatchConfigRequest {
            settings: [(SILENT_PERCENT.to_owned(), 100.0.into())].into_iter().collect(),
            if_match: self.call::<methods::GetConfig>(active, Default::default())??.etag,
            ..Default::default()
        };
        self.call::<methods::PatchConfig>(active, request)??;
        Ok(true)
    }
}
