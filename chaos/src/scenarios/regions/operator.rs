//! The operator's failovers, and the waits for their results.

use std::time::Duration;

use api_client::methods;
use proto::v1;
use statemachine::Role;

use super::{World, workload::writer_in};
use crate::world::{
    Result, clock, ensure,
    layout::Region,
    operator::{Call, Promotion},
    simulation::PHASE_TIMEOUT,
};

/// Maximum time from a fault or a promotion to the next acknowledged write.
pub(super) const WRITE_TIMEOUT: Duration = Duration::from_secs(15);
impl World {
    /// Runs a planned failover, which has to succeed.
    pub fn hand_over(&mut self, to: Region) -> Result {
        let call = self.begin_hand_over(to)?;
        self.join(call)??;
        self.expect_failover(v1::operation::State::Succeeded, to)
    }

    /// Calls for a planned failover, and returns once it has begun.
    ///
    /// A peer's report of an outage that has just ended can arrive after the dry run. The operator then waits again.
    pub fn begin_hand_over(&mut self, to: Region) -> Result<Call<v1::Cluster>> {
        let (source, end) = (self.observer.active(), clock::now() + PHASE_TIMEOUT);
        loop {
            self.wait_for_preflight(to)?;
            let call = self.begin_promotion(to, Promotion::Planned)?;
            let has_begun = |world: &Self| world.failover_step(source).is_some();
            self.run_until(PHASE_TIMEOUT, "the failover to begin", |world| {
                has_begun(world) || call.is_finished()
            })?;
            if has_begun(self) {
                return Ok(call);
            }
            match self.join(call)? {
                Err(error) if error.detail().contains("the peers reach it") && clock::now() < end => {}
                response => return Err(format!("the failover has not begun: {response:?}").into()),
            }
        }
    }

    /// Runs an emergency failover, which has to succeed. Data loss is allowed only if the mesh asks for that.
    pub fn take_over(&mut self, to: Region) -> Result {
        match self.promote(to, Promotion::Lossless)? {
            Err(error) if error.code() == "data_loss_not_allowed" => self.promote(to, Promotion::Lossy)??,
            response => response?,
        };
        self.wait_for_write(to)
    }

    /// Waits until a cluster acknowledges a write.
    pub fn wait_for_write(&mut self, region: Region) -> Result {
        let start = clock::now();
        let known = self.observer.position(region).revision.0;
        self.run_until(WRITE_TIMEOUT, &format!("{region} to acknowledge a write"), |world| {
            world
                .workload
                .has_write(start, |ack| ack.region == Some(region) && ack.revision > known)
        })
    }

    /// Waits until the last planned failover has ended, and returns its operation.
    pub fn failover_result(&mut self) -> Result<v1::Operation> {
        self.run_until(WRITE_TIMEOUT, "the failover to end", |world| {
            let active = world.observer.active();
            world.observer.is_serving(active) && world.failover_step(active).is_none()
        })?;
        let list = self.call::<methods::ListOperations>(self.observer.active(), Default::default())??;
        let failovers = list
            .items
            .into_iter()
            .filter(|item| item.kind() == v1::operation::Kind::Failover);
        Ok(failovers
            .max_by_key(|item| item.created_revision)
            .ok_or("no failover has begun")?)
    }

    /// Checks the end of the last planned failover, and that this cluster then takes writes.
    pub fn expect_failover(&mut self, expected: v1::operation::State, active: Region) -> Result {
        let operation = self.failover_result()?;
        let end = format!("the failover ended as {:?}: {}", operation.state(), operation.detail);
        let is_explained = expected == v1::operation::State::Succeeded || !operation.detail.is_empty();
        ensure(operation.state() == expected, &end)?;
        self.check_report(is_explained, &end);
        self.log_line(end);
        self.wait_for_write(active)
    }

    /// Heals all faults. Without an operator's help, one cluster then has to serve every writer, and all others follow.
    pub fn settle(&mut self) -> Result {
        self.heal()?;
        let start = clock::now();
        self.run_until(
            PHASE_TIMEOUT,
            "one cluster to serve and all others to follow",
            |world| world.is_settled(start),
        )?;
        for writer in self.layout.regions().into_iter().map(writer_in) {
            self.run_until(
                WRITE_TIMEOUT,
                &format!("{writer} to find the active cluster"),
                |world| world.workload.has_write(start, |ack| ack.key.starts_with(&writer)),
            )?;
        }
        Ok(())
    }

    /// Returns true if all nodes have a write that was sent after `since`, and all clusters and the witness vote.
    fn is_settled(&self, since: Duration) -> bool {
        let (active, regions) = (self.observer.active(), self.layout.regions());
        let Some(mesh) = self.observer.state(active).map(|state| &state.mesh) else {
            return false;
        };
        let is_calm = mesh.topology().is_some_and(|topology| {
            let voters = &topology.voters;
            topology.failover.is_none() && voters.next.is_none() && voters.current.len() == regions.len() + 1
        });
        let follows = |region: Region, view: raft::View| {
            let role = if region == active { Role::Active } else { Role::Passive };
            (view.state().role(), view.position()) == (role, mesh.position()) && !view.is_seeding()
        };
        is_calm
            && self.observer.is_serving(active)
            && self
                .workload
                .has_write(since, |ack| ack.sent > since + Duration::from_secs(1))
            && regions.into_iter().all(|region| {
                self.machines_of(region)
                    .all(|machine| machine.inspect(|handle| follows(region, handle.view())) == Some(true))
            })
    }

    /// Returns the output of `mesh replication tail`.
    pub fn list_tails(&mut self) -> Result<Vec<v1::TailEntry>> {
        let (mut entries, mut cursor) = (Vec::new(), String::new());
        loop {
            let request = v1::ListTailRequest {
                limit: 25,
                cursor,
                ..Default::default()
            };
            let page = self.call::<methods::ListTail>(self.observer.active(), request)??;
            entries.extend(page.items);
            ensure(
                entries.len() <= self.observer.units.len() * 3,
                "the list of tails does not end",
            )?;
            cursor = page.next_cursor;
            if cursor.is_empty() {
                return Ok(entries);
            }
        }
    }
}
