//! Faults: kills of the leader or of all nodes, leadership transfers, and a node that joins, votes and leaves.

use std::time::{Duration, Instant};

use api_client::Client;
use harness::Mesh;
use proto::v1::TransferLeadershipRequest;
use rand::{Rng as _, rngs::StdRng};
use tokio::runtime::Handle;

use crate::{
    Result,
    cluster::{Cluster, Leader},
    error::Doing as _,
    history::Recorder,
};

/// Timeout for a new leader. It is far above the promised time, so that a slow election is measured instead of aborting
/// the run.
const LEADER_TIMEOUT: Duration = Duration::from_secs(30);

/// Timeout for a restarted node to become ready.
const READY_TIMEOUT: Duration = Duration::from_secs(45);

/// Delay between attempts at a command that the cluster rejects temporarily.
const RETRY_DELAY: Duration = Duration::from_millis(200);

/// One kind of fault.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Fault {
    /// `kill -9` of the leader. It is restarted after the others have elected a new one.
    KillLeader,
    /// `kill -9` of all nodes at once, followed by a restart of all.
    KillAll,
    /// Leadership is transferred to another node.
    HandOver,
    /// A new node is invited, joins, is promoted to voter, and is removed.
    JoinAndLeave,
}

/// A fault that fired.
#[derive(Debug, Clone, Copy)]
pub struct InjectedFault {
    /// The kind of fault.
    pub fault: Fault,
    /// The leader before the fault.
    pub before: Leader,
    /// The leader after the fault.
    pub after: Leader,
}

/// Injects faults.
pub struct Nemesis<'a> {
    /// The processes.
    pub mesh: &'a mut Mesh,
    /// The nodes' endpoints.
    pub cluster: &'a Cluster,
    /// The nemesis's own client.
    pub client: &'a Client,
    /// The history, which also records the faults.
    pub recorder: &'a Recorder,
    /// The runtime for asynchronous calls.
    pub runtime: &'a Handle,
    /// Number of nodes that have joined and left.
    pub joined: u64,
}

impl Nemesis<'_> {
    /// Injects a fault, and returns once all nodes are back.
    ///
    /// # Errors
    /// A process cannot be killed or started, or the cluster does not recover.
    pub fn inject(&mut self, fault: Fault, rng: &mut StdRng) -> Result<InjectedFault> {
        let before = self.wait_leader(0)?;
        let after = match fault {
            Fault::KillLeader => self.kill(vec![before.node], before, rng)?,
            Fault::KillAll => self.kill(self.mesh.ids(), before, rng)?,
            Fault::HandOver => self.hand_over(before)?,
            Fault::JoinAndLeave => self.join_and_leave()?,
        };
        Ok(InjectedFault { fault, before, after })
    }

    fn kill(&mut self, killed: Vec<u64>, before: Leader, rng: &mut StdRng) -> Result<Leader> {
        // Clients pause most of the time, and a kill should hit an operation.
        let start = Instant::now();
        while self.recorder.is_idle() && start.elapsed() < LEADER_TIMEOUT {
            std::thread::sleep(Duration::from_millis(1));
        }
        self.recorder.record_fault(format!(
            "kill -9 of {killed:?}; node {} leads term {}",
            before.node, before.term
        ));
        let all = killed.len() == self.mesh.ids().len();
        if all {
            self.mesh.kill_all()?;
        } else {
            for node in &killed {
                self.mesh.kill(*node)?;
            }
        }
        self.recorder.record_fault(format!("{killed:?} are gone"));
        if !all {
            // Restart the node only after the others have elected a new leader, plus a random delay.
            let next = self.wait_leader(before.term)?;
            self.recorder
                .record_fault(format!("node {} leads term {}", next.node, next.term));
        }
        std::thread::sleep(Duration::from_millis(rng.random_range(0..1_500)));
        for node in &killed {
            self.mesh.restart(*node)?;
        }
        self.recorder.record_fault(format!("started {killed:?}"));
        for node in &killed {
            self.mesh.wait_ready(*node, READY_TIMEOUT)?;
        }
        let after = self.wait_leader(before.term)?;
        self.recorder.record_fault(format!(
            "{killed:?} are ready; node {} leads term {}",
            after.node, after.term
        ));
        Ok(after)
    }

    fn hand_over(&mut self, before: Leader) -> Result<Leader> {
        self.recorder
            .record_fault(format!("node {} of term {} hands over", before.node, before.term));
        let request = TransferLeadershipRequest {
            reason: "a test".to_owned(),
            ..Default::default()
        };
        // The leader refuses while no follower responds in time.
        let start = Instant::now();
        while let Err(error) = self.runtime.block_on(self.client.transfer_leadership(request.clone())) {
            if start.elapsed() >= LEADER_TIMEOUT {
                return Err(error).doing("handing leadership over");
            }
            std::thread::sleep(RETRY_DELAY);
        }
        let after = self.wait_leader(before.term)?;
        self.recorder
            .record_fault(format!("node {} leads term {}", after.node, after.term));
        Ok(after)
    }

    /// Adds a node, promotes it and removes it. Clients never connect to it, so it only votes.
    fn join_and_leave(&mut self) -> Result<Leader> {
        self.joined += 1;
        let node = self.joined + u64::try_from(self.cluster.nodes().len()).unwrap_or(u64::MAX);
        let number = node.to_string();
        self.mesh.new_node(node)?;
        let token = self.mesh.scratch().join(format!("token-{node}"));
        let file = token.display().to_string();
        self.recorder.record_fault(format!("node {node} is invited"));
        self.mesh.mesh(["members", "invite", &number, "--out", &file]).ok()?;
        self.mesh.join(node, &token)?;
        self.retry(&["members", "promote", &number])?;
        self.recorder.record_fault(format!("node {node} votes"));
        self.retry(&["members", "remove", &number, "--yes"])?;
        self.mesh.wait_for_exit(node, READY_TIMEOUT)?;
        self.mesh.remove_node(node)?;
        self.recorder.record_fault(format!("node {node} is removed, and gone"));
        self.wait_leader(0)
    }

    /// Retries a command until it succeeds. It may be rejected while the new node catches up, or during an election.
    fn retry(&self, arguments: &[&str]) -> Result<()> {
        let start = Instant::now();
        loop {
            let output = self.mesh.mesh(arguments);
            if output.success() {
                return Ok(());
            }
            if start.elapsed() >= READY_TIMEOUT {
                output.ok()?;
            }
            std::thread::sleep(RETRY_DELAY);
        }
    }

    fn wait_leader(&self, above: u64) -> Result<Leader> {
        self.runtime
            .block_on(self.cluster.wait_leader(self.client, above, LEADER_TIMEOUT))
    }
}
