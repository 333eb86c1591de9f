//! Exit proofs on the peers' machines: real files and locks, the sentinels that read them, and a drill for both.

use std::{fs, path::PathBuf, time::Duration};

use api_client::{Client, exit_proof::report_exits};

use super::World;
use crate::world::{Result, layout::Host, random::entropy};

/// The time in which a wrong report would give a shard its second owner.
const REPORT_SETTLES: Duration = Duration::from_secs(2);

impl World {
    /// Returns a machine's folder of proof files.
    pub(super) fn run_dir(&self, host: Host) -> PathBuf {
        self.workload.disks.path().join(host.to_string())
    }

    /// Lets a machine's sentinel report the proofs that it can lock. It wakes when a lock or the folder changes.
    pub(super) fn run_sentinel(&mut self, host: Host) {
        let dialer = self.network.dialer(host, host.uri());
        let entropy = entropy(&mut self.rng);
        let connect = move |endpoints| {
            Client::builder(endpoints, dialer.clone())
                .entropy(entropy.clone())
                .build()
        };
        self.clients.spawn(report_exits(self.run_dir(host), connect));
    }

    /// Ends a process whose machine loses power. Its proof does not outlast the boot.
    pub(super) fn lose_power(&mut self, slot: usize, host: Host) -> Result {
        fs::remove_dir_all(self.run_dir(host))?;
        self.end_instance(slot, 0, "is killed");
        self.network.power_off(host);
        Ok(())
    }

    /// Copies a live peer's proof, as a backup tool does, and lets that peer close all its descriptors.
    pub(super) fn tempt_sentinel(&mut self) -> Result {
        let members = &self.workload.members;
        let siblings = members.iter().filter(|slot| slot.service == members[0].service);
        let owner = siblings.max_by_key(|slot| slot.shards().len());
        let instance = owner.and_then(|slot| slot.instances.first()).ok_or("no peer runs")?;
        let (host, proof) = (instance.client.host, instance.program.0.lock().proof.clone());
        let file = fs::read_dir(self.run_dir(host))?
            .next()
            .ok_or("the peer has no proof")??;
        fs::copy(file.path(), file.path().with_extension("copy.proof"))?;
        self.count_fault("copied-proof", true);
        self.count_fault("closed-descriptor", proof.is_some_and(|proof| proof.close_descriptor()));
        self.run_sentinel(host);
        self.advance(REPORT_SETTLES)
    }
}
