//! Exit proofs on the peers' machines: real files and locks, the sentinels that read them, and the drills for both.

use std::{fs, path::PathBuf, time::Duration};

use api_client::exit_proof::report_exits;
use harness::truth::FaultClass;
use rand::seq::IndexedRandom;

use super::{World, keys::Key};
use crate::world::{Result, clock, layout::Host};

/// The time in which a wrong report would give a shard its second owner.
const REPORT_SETTLES: Duration = Duration::from_secs(2);
/// The time for which one key crashes each process that serves it.
const POISON_LASTS: Duration = Duration::from_secs(12);
/// The interval between the requests for that key.
const POISON_EVERY: Duration = Duration::from_millis(200);

impl World {
    /// Returns a machine's folder of proof files.
    pub(super) fn run_dir(&self, host: Host) -> PathBuf {
        self.workload.disks.path().join(host.to_string())
    }

    /// Lets a machine's sentinel report the proofs that it can lock. It wakes when a lock or the folder changes.
    pub(super) fn run_sentinel(&mut self, host: Host) -> Result {
        let client = self.client(Host::Operator, Host::Operator.uri(), self.observer.active())?;
        self.clients.spawn(report_exits(self.run_dir(host), client));
        Ok(())
    }

    /// Ends a process whose machine loses power. Its proof does not outlast the boot.
    pub(super) fn lose_power(&mut self, slot: usize, host: Host) -> Result {
        fs::remove_dir_all(self.run_dir(host))?;
        self.end_instance(slot, 0, "is killed")?;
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
        self.run_sentinel(host)?;
        self.advance(REPORT_SETTLES)
    }

    /// Sends requests for a key that crashes its owner. Each process is replaced under a new name, as a pod is.
    pub(super) fn poison_key(&mut self) -> Result {
        let keys = self.workload.evidence.keys.iter();
        let keys: Vec<_> = keys
            .filter(|key| *key.service == self.workload.members[0].service)
            .collect();
        let key = Key::clone(keys.choose(&mut self.rng).ok_or("no key exists")?);
        self.log_line(format!("{key} crashes its owners"));
        let end = clock::now() + POISON_LASTS;
        self.record_fault("poisoned-key", FaultClass::Death, Some(0), clock::now()..end);
        while clock::now() < end {
            let members = &self.workload.members;
            if let Some(slot) = members.iter().position(|slot| slot.serves(&key)) {
                // The brake counts only proven crashes, so every machine has a sentinel here.
                let host = members[slot].instances[0].client.host;
                self.end_instance(slot, 0, "crashes")?;
                self.run_sentinel(host)?;
                self.workload.members[slot].rename();
                self.workload.evidence.poisonings.push(clock::now());
            }
            self.advance(POISON_EVERY)?;
        }
        self.count_fault("poisoned-key", !self.workload.evidence.poisonings.is_empty());
        Ok(())
    }
}
