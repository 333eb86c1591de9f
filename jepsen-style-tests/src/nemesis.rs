//! The nemeses. Each injects one fault, proves that it took effect, and heals it.

mod changes;
mod machines;
mod members;
mod partitions;
mod processes;
mod region;
mod restore;

use std::{
    thread::sleep,
    time::{Duration, Instant},
};

use api_client::Client;
use harness::Signal;
use proto::v1::Status;
use rand::{RngExt as _, rngs::StdRng, seq::SliceRandom as _};

use crate::{
    Error, Result,
    cluster::{self, Cluster, Leader},
    fault::Fault,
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

/// Returns the order of the faults in one round. The upgrade begins the first round, because a mesh is upgraded only
/// once, and the other faults are meant for today's program.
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
            Fault::CutAndReturn | Fault::DisableShards | Fault::OverlapMove | Fault::OverlapStop => {
                self.strike_habits(fault)
            }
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
    use clap::ValueEnum as _;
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
