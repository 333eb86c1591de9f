//! The loss of the active region, an automatic failover, and the failback.

use std::{thread::sleep, time::Duration};

use harness::{wait_for, wait_until};
use proto::v1::{ListAuditRecordsRequest, Status};

use super::{DEADLINE, Nemesis};
use crate::{
    Result,
    cluster::{self, Cluster},
    testbed::NODE,
    workload::Fork,
};

/// Time for which the region takes writes that it cannot replicate. It is within the region's lease.
const UNREPLICATED_TIME: Duration = Duration::from_secs(1);
/// It outlasts the calls that are open at the loss, so that no register is used across the fork.
const SILENCE: &str = "15s";

impl Nemesis<'_> {
    /// The first loss adds a witness and a standby region, so earlier faults strike a mesh of one region.
    pub(super) fn lose_region(&mut self) -> Result<String> {
        let regions = &mut self.testbed.regions;
        if regions.count() == 1 {
            regions.set_lease(true)?;
            regions.add_witness()?;
            regions.add_region(1)?;
        }
        regions.wait_ready(0)?;
        let (lost, promoted) = (regions.id(0).to_owned(), regions.id(1).to_owned());
        let standby = Cluster::of(regions.region(1))?;
        self.retry(
            0,
            &format!("config set replication.auto_failover={SILENCE} --reason test --yes"),
        )?;
        wait_until(DEADLINE, "an armed failover", || {
            self.testbed
                .regions
                .status(0)
                .is_ok_and(|status| status["autoFailover"]["state"] == "armed")
        })?;
        self.wait_progress()?;

        self.strike(format!("cluster {lost}"));
        self.testbed.regions.isolate(0)?;
        sleep(UNREPLICATED_TIME);
        self.testbed.regions.kill(0)?;
        self.workloads
            .iter_mut()
            .try_for_each(|workload| workload.before_fork())?;
        let status = wait_for(DEADLINE, "the status of the standby", || {
            let status = cluster::status(self.client, standby.endpoint(1)?.clone());
            self.setup.runtime.block_on(status).ok()
        })?;
        let fork = Fork {
            revision: self.last_kept(&standby, &status)?,
            cluster: self.setup.cluster.with_standby(&standby),
        };
        self.setup.recorder.record_fork(fork.revision);
        self.workloads
            .iter_mut()
            .try_for_each(|workload| workload.after_fork(&fork))?;
        self.wait_progress()?;

        // The old region starts alone, with a history that says that it is active.
        for node in self.testbed.mesh().ids() {
            self.testbed.start_node(node, NODE)?;
        }
        self.linger(3_000);
        self.testbed.regions.heal()?;
        self.testbed.regions.wait_ready(1)?;
        self.retry(1, &format!("clusters failback {lost} --reason test --yes --wait"))?;
        self.testbed.regions.wait_ready(0)?;
        Ok(format!(
            "cluster {promoted} served the workloads from revision {}, and handed back",
            fork.revision
        ))
    }

    /// Returns the last revision of the old timeline. The standby may have applied a backlog since its status `before`.
    fn last_kept(&self, standby: &Cluster, before: &Status) -> Result<u64> {
        let client = self.setup.runtime.block_on(async { standby.client_at(1) })?;
        let mut request = ListAuditRecordsRequest {
            after_revision: before.revision,
            ..Default::default()
        };
        Ok(wait_for(DEADLINE, "a new timeline in the audit trail", || {
            let page = self.setup.runtime.block_on(client.list_audit_records(request.clone()));
            for record in page.ok()?.message.items {
                if record.timeline != before.timeline {
                    return Some(request.after_revision);
                }
                request.after_revision = record.revision;
            }
            None
        })?)
    }
}
