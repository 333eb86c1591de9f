//! Kills and pauses of nodes.

use std::{thread::sleep, time::Duration};

use harness::Signal;

use super::Nemesis;
use crate::{Error, Result, testbed::NODE};

/// Longer than the default of `presence.lease`, and than the lease between regions. Peers with a short lease have an outage.
const PAST_THE_LEASES: Duration = Duration::from_secs(15);

impl Nemesis<'_> {
    pub(super) fn kill_one(&mut self, node: u64) -> Result<String> {
        let probe = self.probe()?;
        self.strike(format!("node {node}"));
        self.testbed.mesh_mut().kill(node)?;
        let write = self.write_without(node, &probe)?;
        self.linger(1_500);
        self.testbed.start_node(node, NODE)?;
        Ok(format!("the process exited; {write}"))
    }

    pub(super) fn kill_all(&mut self) -> Result<String> {
        let before = self.wait_leader(0)?;
        self.strike("all nodes".to_owned());
        self.testbed.mesh_mut().kill_all()?;
        self.linger(1_500);
        for node in self.testbed.mesh().ids() {
            self.testbed.start_node(node, NODE)?;
        }
        let after = self.wait_leader(before.term)?;
        Ok(format!(
            "the processes exited; term {} followed term {}",
            after.term, before.term
        ))
    }

    /// The node wakes with a read in its queue, which began after its successor's write.
    pub(super) fn pause_one(&mut self, node: u64) -> Result<String> {
        let probe = self.probe()?;
        self.strike(format!("node {node}"));
        self.testbed.mesh_mut().signal(node, Signal::STOP)?;
        let write = self.write_without(node, &probe)?;
        let read = probe.start_read(node);
        self.linger(2_000);
        self.testbed.mesh_mut().signal(node, Signal::CONT)?;
        probe.wait(read);
        Ok(write)
    }

    pub(super) fn pause_all(&mut self) -> Result<String> {
        self.strike("all nodes".to_owned());
        self.testbed.regions.pause(0)?;
        sleep(PAST_THE_LEASES);
        let statuses = self.setup.runtime.block_on(self.setup.cluster.statuses(self.client));
        self.testbed.regions.resume(0)?;
        match statuses.iter().find(|(_, status)| status.is_ok()) {
            Some((node, _)) => Err(Error::NoEffect(format!("node {node} responded"))),
            None => Ok(format!("no node responded after {} s", PAST_THE_LEASES.as_secs())),
        }
    }
}
