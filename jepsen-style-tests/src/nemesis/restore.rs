//! The loss of all disks, and a restore from a backup.

use harness::wait_for;

use super::{DEADLINE, Nemesis};
use crate::{Error, Result, testbed::NODE};

/// The default of `presence.lease`. No peer asks for more.
const LONGEST_LEASE: &str = "10s";

impl Nemesis<'_> {
    /// The peers and routers keep running, with the moves, resizes and tokens that the backup lacks.
    pub(super) fn restore(&mut self) -> Result<String> {
        let cluster = format!("restored-{}", self.faults.len());
        let backup = self.setup.scratch.join(format!("{cluster}.backup"));
        self.retry(0, &format!("backup save {} --force", backup.display()))?;
        let leader = self.wait_leader(0)?.node;
        let saved = wait_for(DEADLINE, "the leader's status", || self.status(leader))?;
        self.linger(3_000);
        let lost = wait_for(DEADLINE, "a write after the backup", || {
            self.status(leader).filter(|status| status.revision > saved.revision)
        })?;

        self.strike("all disks".to_owned());
        self.testbed.mesh_mut().restore(&backup, &cluster, LONGEST_LEASE)?;
        for node in self.testbed.mesh().ids() {
            self.testbed.start_node(node, NODE)?;
        }
        self.wait_progress()?;
        let restored = wait_for(DEADLINE, "the restored node's status", || self.status(1))?;
        if restored.epoch <= lost.epoch {
            return Err(Error::NoEffect(format!("the epoch is {}", restored.epoch)));
        }
        Ok(format!(
            "at least {} revisions were lost; epoch {} served the workloads",
            lost.revision - saved.revision,
            restored.epoch
        ))
    }
}
