//! The operator's calls and waits. Each call uses a new client, as a run of the CLI does.

use std::time::Duration;

use api_client::{CallOptions, Method, methods};
use proto::v1;
use rand::Rng;
use statemachine::Role;
use tokio::task::JoinHandle;

use super::{
    Result, ensure,
    layout::{Host, Region},
    workload::writer_in,
    world::{PHASE_TIMEOUT, World},
};
use crate::clock;

/// Maximum time from a fault or a promotion to the next acknowledged write.
pub(super) const WRITE_TIMEOUT: Duration = Duration::from_secs(15);
const RETRY_PAUSE: Duration = Duration::from_millis(500);

/// A running call.
pub(super) type Call<T> = JoinHandle<api_client::Result<T>>;

/// The flags of `mesh clusters promote`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Promotion {
    Planned,
    /// `--emergency`
    Lossless,
    /// `--emergency --allow-data-loss`
    Lossy,
}

impl Promotion {
    /// Returns the request's reason. The invariants read it from history, to learn which loss the operator accepted.
    pub fn reason(self) -> &'static str {
        match self {
            Self::Planned => "planned",
            Self::Lossless => "emergency without loss",
            Self::Lossy => "emergency with loss",
        }
    }
}

impl World {
    pub fn begin_call<M: Method>(&mut self, at: Region, request: M::Request) -> Result<Call<M::Response>> {
        let (client, log) = (self.client(Host::Operator, Host::Operator.uri(), at)?, self.log.clone());
        Ok(self.clients.spawn(async move {
            let response = client.call::<M>(request, CallOptions::default()).await;
            if let Err(error) = &response {
                log.add_line(
                    clock::now(),
                    format!("the operator's call fails: {}: {}", error.code(), error.detail()),
                );
            }
            response.map(|response| response.message)
        }))
    }

    /// Makes a call. The outer error is the simulation's, and the inner one the mesh's.
    pub fn call<M: Method>(&mut self, at: Region, request: M::Request) -> Result<api_client::Result<M::Response>> {
        let call = self.begin_call::<M>(at, request)?;
        self.join(call)
    }

    pub fn begin_promotion(&mut self, to: Region, promotion: Promotion) -> Result<Call<v1::Cluster>> {
        self.log_line(format!("the operator promotes {to}: {}", promotion.reason()));
        let request = v1::PromoteClusterRequest {
            idempotency_key: format!("promote-{:x}", self.rng.random::<u64>()),
            ..promote_request(to, promotion)
        };
        self.begin_call::<methods::PromoteCluster>(to, request)
    }

    pub fn promote(&mut self, to: Region, promotion: Promotion) -> Result<api_client::Result<v1::Cluster>> {
        let call = self.begin_promotion(to, promotion)?;
        self.join(call)
    }

    pub fn dry_run(&mut self, to: Region, promotion: Promotion) -> Result<api_client::Result<v1::Cluster>> {
        let request = v1::PromoteClusterRequest {
            dry_run: true,
            ..promote_request(to, promotion)
        };
        self.call::<methods::PromoteCluster>(to, request)
    }

    /// Runs a planned failover, which has to succeed.
    pub fn hand_over(&mut self, to: Region) -> Result {
        self.wait_for_preflight(to)?;
        self.promote(to, Promotion::Planned)??;
        self.expect_failover(v1::operation::State::Succeeded, to)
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
        ensure(operation.state() == expected && is_explained, &end)?;
        self.log_line(end);
        self.wait_for_write(active)
    }

    /// Repeats a dry run until it passes. After an outage, peers need some time to report that they reach a cluster.
    pub fn wait_for_preflight(&mut self, to: Region) -> Result {
        let end = clock::now() + PHASE_TIMEOUT;
        while let Err(error) = self.dry_run(to, Promotion::Planned)? {
            ensure(clock::now() < end, &format!("preflight keeps failing: {error}"))?;
            self.advance(RETRY_PAUSE)?;
        }
        Ok(())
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

fn promote_request(to: Region, promotion: Promotion) -> v1::PromoteClusterRequest {
    v1::PromoteClusterRequest {
        id: to.to_string(),
        confirm: to.to_string(),
        emergency: promotion != Promotion::Planned,
        allow_data_loss: promotion == Promotion::Lossy,
        reason: promotion.reason().to_owned(),
        ..Default::default()
    }
}
