//! Findings about a status that lacks the leader's observations.

use std::time::Duration;

use proto::v1;
use serving::{PASS_AGE_MAX_MS, Watch};
use statemachine::presence::MASS_SILENCE;
use tokio::time::Instant;

use super::{Api, WARNING, finding, health_of, rank, shards};

/// The time after an election for which a status waits for the leader's first observations.
const FIRST_PASS_MAX: Duration = Duration::from_secs(1);

impl Api {
    /// Waits for a new leader's first observations. The records alone show no lease that has expired before its time.
    pub(in crate::services) async fn await_observations(&self, deadline: Instant) {
        let deadline = deadline.min(*self.findings.leader_since.lock() + FIRST_PASS_MAX);
        let is_awaited = || {
            self.core.is_leader()
                && !self.core.is_standby()
                && self.core.presence.live().is_none()
                && self.core.handle.view().state().mesh.uses_heartbeats()
        };
        let step = FIRST_PASS_MAX / 50;
        while Instant::now() + step < deadline && is_awaited() {
            tokio::time::sleep(step).await;
        }
    }

    /// Warns if the status may lack outages, because no leader that has heard all owners has computed it.
    pub(in crate::services) fn warn_of_absent_leader(&self, status: &mut v1::Status) {
        let is_leader = self.core.is_leader();
        // A follower that still replays the log may not have reached the first heartbeat.
        let is_replaying = !is_leader && !self.core.status.borrow().start_recorded;
        let has_owners = is_replaying || self.core.handle.view().state().mesh.uses_heartbeats();
        if !status.quorum || self.core.is_standby() || !has_owners {
            return;
        }

        let live = self.core.presence.live();
        let watch = live.as_ref().map_or(Watch::AwaitsOwners, |live| live.watch);
        let has_stalled = live.is_some_and(|live| self.core.clock.wall_ms().abs_diff(live.at_ms) > PASS_AGE_MAX_MS);
        let (name, summary) = if !is_leader {
            ("LEADER_UNREACHABLE", "the leader did not respond")
        } else if has_stalled {
            ("LEADER_UNREACHABLE", "the leader lacks the latest reports of peers")
        } else if watch != Watch::Complete {
            ("LEADER_CHANGED", "the leader has just changed or stalled")
        } else {
            return;
        };

        // Without the owners' reports, an outage in the records may have ended.
        if !is_leader || has_stalled || watch == Watch::AwaitsOwners {
            for one in &mut status.findings {
                if [shards::UNSERVED, MASS_SILENCE].contains(&one.name.as_str()) {
                    WARNING.clone_into(&mut one.severity);
                }
            }
        }
        let detail = "this status may lack the latest outages, or show some that have ended";
        let hint = "run `mesh status` again in a few seconds";
        status
            .findings
            .push(finding(name, WARNING, summary.to_owned(), detail, hint));
        status.findings.sort_by_key(rank);
        health_of(&status.findings).clone_into(&mut status.health);
    }
}
