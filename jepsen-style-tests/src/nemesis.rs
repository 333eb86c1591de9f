//! The nemeses. Each injects one fault, proves that it took effect, and heals it.

mod changes;
mod machines;
mod members;
mod partitions;
mod processes;
mod region;
mod restore;

use std::{
    fmt,
    thread::sleep,
    time::{Duration, Instant},
};

use api_client::Client;
use clap::ValueEnum;
use harness::{Programs, Signal, truth::FaultClass};
use proto::v1::Status;
use rand::{Rng as _, rngs::StdRng, seq::SliceRandom as _};

use crate::{
    Error, Result,
    cluster::{self, Cluster, Leader},
    probe::Probe,
    record::Span,
    testbed::Testbed,
    workload::{Setup, Workload},
};

/// Timeout for each effect of a fault, and for each part of the recovery. It is far above the promised times, so that
/// a slow machine fails no run.
pub const DEADLINE: Duration = Duration::from_secs(120);

/// Delay between attempts at a command that the cluster rejects temporarily.
const RETRY_DELAY: Duration = Duration::from_millis(200);

/// One kind of fault.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, ValueEnum)]
pub enum Fault {
    /// The nodes start as the latest release, and are replaced one by one.
    Upgrade,
    /// The leader gets SIGKILL.
    KillLeader,
    /// A follower gets SIGKILL.
    KillFollower,
    /// All nodes get SIGKILL at once.
    KillAll,
    /// The leader gets SIGSTOP until another node has acknowledged a write.
    PauseLeader,
    /// All nodes get SIGSTOP for longer than the peers' leases.
    PauseAll,
    /// The leader is cut off from the other nodes.
    PartitionLeader,
    /// A follower is cut off from the other nodes.
    PartitionFollower,
    /// The leader's packets to the other nodes are dropped.
    PartitionOutgoing,
    /// The other nodes' packets to the leader are dropped.
    PartitionIncoming,
    /// Two halves of the cluster reach only one node between them.
    PartitionBridge,
    /// The leader's bytes are held during an election, and delivered late.
    HeldBytes,
    /// One node's wall clock jumps.
    ClockSkew,
    /// One node's disk fills up.
    FullDisk,
    /// The leader's `fsync` blocks.
    HangDisk,
    /// The leader runs for only 5 % of the time.
    Crawl,
    /// Leadership is transferred.
    Transfer,
    /// A new node joins, votes, leads and is removed.
    Membership,
    /// The active region is lost, a standby is promoted, and the region returns.
    RegionLoss,
    /// All disks are lost, and the mesh is restored from a backup. It runs only if it is named.
    Restore,
    /// The members of a host get SIGKILL.
    KillMember,
    /// The members of all hosts get SIGKILL, and stay down for long enough to make an outage.
    KillFleet,
    /// The members of a host get SIGSTOP until others serve their keys.
    PauseMember,
    /// The members of a host are cut off from all other hosts until others serve their keys.
    CutMember,
    /// The services behind a host's agents get SIGKILL.
    KillService,
    /// The services behind a host's agents get SIGSTOP until the agents kill them.
    PauseService,
}

impl fmt::Display for Fault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.to_possible_value().ok_or(fmt::Error)?.get_name())
    }
}

impl Fault {
    /// The faults during which no running peer loses its lease.
    pub const KILLS_AND_ELECTIONS: [Self; 4] = [Self::KillLeader, Self::KillFollower, Self::KillMember, Self::Transfer];

    /// Returns the class that decides which causes `mesh why` may give for it.
    pub fn class(self) -> FaultClass {
        match self {
            Self::KillMember | Self::KillFleet => FaultClass::Death,
            Self::PauseMember | Self::CutMember => FaultClass::Silence,
            Self::KillService | Self::PauseService => FaultClass::Application,
            Self::RegionLoss | Self::Restore => FaultClass::Rollback,
            _ => FaultClass::ControlPlane,
        }
    }

    /// Returns true if it strikes the member processes of a workload.
    pub fn needs_members(self) -> bool {
        matches!(
            self,
            Self::KillMember | Self::KillFleet | Self::PauseMember | Self::CutMember
        )
    }

    /// Returns true if it depends on the cluster's name, disks or nodes, which a restore replaces.
    pub fn conflicts_with_restore(self) -> bool {
        matches!(self, Self::RegionLoss | Self::FullDisk | Self::Membership)
    }

    /// Returns true if it strikes the services behind agents.
    pub fn needs_agents(self) -> bool {
        matches!(self, Self::KillService | Self::PauseService)
    }

    /// Returns true if it needs a library that is preloaded into the nodes.
    pub fn needs_shims(self) -> bool {
        matches!(self, Self::ClockSkew | Self::HangDisk)
    }

    /// Returns true if it changes the network or mounts a disk.
    pub fn needs_namespaces(self) -> bool {
        matches!(
            self,
            Self::PartitionLeader
                | Self::PartitionFollower
                | Self::PartitionOutgoing
                | Self::PartitionIncoming
                | Self::PartitionBridge
                | Self::HeldBytes
                | Self::FullDisk
                | Self::RegionLoss
                | Self::CutMember
        )
    }

    /// Returns the program that it needs and cannot find, as the reason for a skip.
    pub fn missing_program(self, programs: &Programs) -> Option<String> {
        let missing = match self {
            Self::Upgrade => programs.check_released().err()?.to_string(),
            _ if self.needs_shims() => {
                let compiler = std::process::Command::new("cc").arg("--version").output();
                format!("cannot run cc: {}", compiler.err()?)
            }
            _ => return None,
        };
        Some(missing)
    }
}

/// Returns the order of the faults in one round. The upgrade begins the first round, because a mesh is upgraded only
/// once, and the release has known faults.
pub fn round(faults: &[Fault], is_first: bool, rng: &mut StdRng) -> Vec<Fault> {
    let mut round = faults.to_vec();
    round.retain(|fault| is_first || *fault != Fault::Upgrade);
    round.shuffle(rng);
    round.sort_by_key(|fault| *fault != Fault::Upgrade);
    round
}

/// Injects faults.
pub struct Nemesis<'a> {
    /// The processes.
    pub testbed: &'a mut Testbed,
    /// The running workloads.
    pub workloads: &'a mut [Box<dyn Workload>],
    /// The run's cluster, clock and runtime.
    pub setup: &'a Setup,
    /// The nemesis's own client.
    pub client: &'a Client,
    /// The source of targets and durations.
    pub rng: StdRng,
    /// The faults so far. Each has the proof that it fired as its detail.
    pub faults: &'a mut Vec<Span>,
}

impl Nemesis<'_> {
    /// Injects a fault and heals it. Does not wait for the recovery.
    ///
    /// # Errors
    /// The fault cannot be injected or healed, or did not have its effect in time.
    pub fn inject(&mut self, fault: Fault) -> Result<()> {
        let leader = self.wait_leader(0)?.node;
        let follower = self.any_node_but(leader);
        let from_us = self.setup.recorder.now_us();
        self.faults.push(Span {
            lane: fault.to_string(),
            from_us,
            ..Span::default()
        });
        let proof = match fault {
            Fault::Upgrade => self.upgrade(),
            Fault::KillLeader => self.kill_one(leader),
            Fault::KillFollower => self.kill_one(follower),
            Fault::KillAll => self.kill_all(),
            Fault::PauseLeader => self.pause_one(leader),
            Fault::PauseAll => self.pause_all(),
            Fault::PartitionLeader => self.cut_off(leader, true, true),
            Fault::PartitionFollower => self.cut_off(follower, true, true),
            Fault::PartitionOutgoing => self.cut_off(leader, true, false),
            Fault::PartitionIncoming => self.cut_off(leader, false, true),
            Fault::PartitionBridge => self.bridge(follower),
            Fault::HeldBytes => self.hold_bytes(leader),
            Fault::ClockSkew => self.skew_clock([leader, follower]),
            Fault::FullDisk => self.fill_disk([leader, follower]),
            Fault::HangDisk => self.hang_disk(leader),
            Fault::Crawl => self.crawl(leader),
            Fault::Transfer => self.transfer(follower),
            Fault::Membership => self.join_and_leave(),
            Fault::RegionLoss => self.lose_region(),
            Fault::Restore => self.restore(),
            Fault::KillMember => self.kill_member(),
            Fault::KillFleet => self.kill_fleet(),
            Fault::PauseMember => self.pause_member(),
            Fault::CutMember => self.cut_member(),
            Fault::KillService => self.strike_services(Signal::KILL),
            Fault::PauseService => self.strike_services(Signal::STOP),
        };
        let detail = proof
            .as_ref()
            .map_or_else(|_| "it did not end".to_owned(), String::clone);
        self.setup.recorder.record_fault(format!("{fault} is over: {detail}"));
        if let Some(span) = self.faults.last_mut() {
            (span.until_us, span.detail) = (self.setup.recorder.now_us(), detail);
        }
        proof.map(drop)
    }

    /// Waits until every node has caught up without an alarm, and every workload is served.
    ///
    /// # Errors
    /// One of these takes longer than [`DEADLINE`].
    pub fn wait_recovered(&mut self) -> Result<()> {
        let healthy = self.setup.cluster.wait_healthy(self.client, DEADLINE);
        self.setup.runtime.block_on(healthy)?;
        self.wait_progress()
    }

    fn wait_progress(&mut self) -> Result<()> {
        let mut workloads = self.workloads.iter_mut();
        workloads.try_for_each(|workload| workload.wait_progress(DEADLINE))
    }

    /// Records that the current fault strikes now. Clients pause most of the time, so it first waits briefly for an
    /// operation to be in flight.
    fn strike(&mut self, target: String) {
        let (recorder, start) = (&self.setup.recorder, Instant::now());
        while recorder.is_idle() && start.elapsed() < Duration::from_secs(1) {
            sleep(Duration::from_millis(1));
        }
        if let Some(span) = self.faults.last_mut() {
            span.from_us = recorder.now_us();
            recorder.record_fault(format!("{} strikes {target}", span.lane));
            span.label = target;
        }
    }

    /// Lets the fault last for a random time, up to `most_ms`.
    fn linger(&mut self, most_ms: u64) {
        sleep(Duration::from_millis(self.rng.random_range(0..most_ms)));
    }

    fn nodes_but(&self, node: u64) -> Vec<u64> {
        let all = self.setup.cluster.nodes().iter().map(|(id, _)| *id);
        all.filter(|id| *id != node).collect()
    }

    fn any_node_but(&mut self, node: u64) -> u64 {
        let others = self.nodes_but(node);
        others[self.rng.random_range(0..others.len())]
    }

    fn probe(&self) -> Result<Probe> {
        Probe::create(self.setup, DEADLINE)
    }

    /// Waits until one of the nodes of `among` leads, and acknowledges a write. Returns the node and the revision.
    fn write_among(&self, among: &Cluster, probe: &Probe) -> Result<(u64, u64)> {
        let start = Instant::now();
        loop {
            let left = DEADLINE.saturating_sub(start.elapsed());
            let leader = self.setup.runtime.block_on(among.wait_leader(self.client, 0, left))?;
            if let Some(revision) = probe.write(leader.node) {
                return Ok((leader.node, revision));
            }
            if left.is_zero() {
                return Err(Error::timeout("a write during the fault", DEADLINE));
            }
            // The delay grows, so that the register's history stays short enough to check.
            sleep(start.elapsed() / 10);
        }
    }

    /// Waits until another node than `node` acknowledges a write. Returns the proof.
    fn write_without(&self, node: u64, probe: &Probe) -> Result<String> {
        let (leader, revision) = self.write_among(&self.setup.cluster.without(node), probe)?;
        Ok(format!("node {leader} acknowledged revision {revision} meanwhile"))
    }

    fn status(&self, node: u64) -> Option<Status> {
        let endpoint = self.setup.cluster.endpoint(node)?.clone();
        self.setup.runtime.block_on(cluster::status(self.client, endpoint)).ok()
    }

    /// Retries a command of `mesh` until it succeeds. It may be rejected while a node catches up, or during an election.
    fn retry(&self, region: usize, line: &str) -> Result<()> {
        let start = Instant::now();
        loop {
            let output = self.testbed.regions.mesh(region, line.split(' '));
            if output.success() || start.elapsed() >= DEADLINE {
                return Ok(output.ok().map(drop)?);
            }
            sleep(RETRY_DELAY);
        }
    }

    fn wait_leader(&self, above: u64) -> Result<Leader> {
        let leader = self.setup.cluster.wait_leader(self.client, above, DEADLINE);
        self.setup.runtime.block_on(leader)
    }
}

#[cfg(test)]
mod tests {
    use rand::SeedableRng as _;

    use super::*;

    #[test]
    fn every_round_has_every_fault_and_only_the_first_begins_with_the_upgrade() {
        let (all, mut rng) = (Fault::value_variants(), StdRng::seed_from_u64(1));
        let (mut first, mut second) = (round(all, true, &mut rng), round(all, false, &mut rng));
        assert_eq!(first[0], Fault::Upgrade);
        assert_ne!(first[1..], second);
        first.sort();
        second.sort();
        assert_eq!((&first[..], &second[..]), (all, &all[1..]));
    }
}
