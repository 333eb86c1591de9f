//! Faults of a workload's member processes. Each strikes a member that owns a key.

use harness::{Signal, wait_for};
use rand::{Rng as _, seq::IndexedRandom as _};

use super::{DEADLINE, Nemesis};
use crate::{Error, Result, workload::Members};

/// The proof that a fault outlasted a member's lease.
const REPLACED: &str = "other members took over its keys";

impl Nemesis<'_> {
    /// Half of the members restart at once, and so take over their own name while its lease runs.
    pub(super) fn kill_member(&mut self) -> Result<String> {
        let (member, at_once) = (self.strike_owner()?, self.rng.random_bool(0.5));
        let members = self.members()?;
        members.process(member).signal(Signal::KILL)?;
        members.process(member).wait(DEADLINE)?;
        if !at_once {
            members.wait_replaced(member, DEADLINE)?;
        }
        members.restart(member)?;
        let then = if at_once { "it restarted at once" } else { REPLACED };
        Ok(format!("the process exited; {then}"))
    }

    pub(super) fn pause_member(&mut self) -> Result<String> {
        let member = self.strike_owner()?;
        let members = self.members()?;
        members.process(member).signal(Signal::STOP)?;
        members.wait_replaced(member, DEADLINE)?;
        members.process(member).signal(Signal::CONT)?;
        Ok(REPLACED.to_owned())
    }

    /// The member keeps running, and still reaches the store.
    pub(super) fn cut_member(&mut self) -> Result<String> {
        let (member, network) = (self.strike_owner()?, self.testbed.mesh().network()?.clone());
        let slot = self.setup.member_slot(member);
        let slot = slot.ok_or_else(|| Error::NoEffect("the members have no namespaces".to_owned()))?;
        network.isolate(slot)?;
        self.members()?.wait_replaced(member, DEADLINE)?;
        self.linger(2_000);
        network.reconnect(slot)?;
        Ok(REPLACED.to_owned())
    }

    /// Chooses a member that owns a key, and records the strike.
    fn strike_owner(&mut self) -> Result<usize> {
        let members = self.members()?;
        let owners = wait_for(DEADLINE, "an owner", || {
            Some(members.owners()).filter(|all| !all.is_empty())
        })?;
        let member = owners.choose(&mut self.rng).copied().unwrap_or_default();
        self.strike(format!("member {member}"));
        Ok(member)
    }

    fn members(&mut self) -> Result<&mut dyn Members> {
        let members = self.workloads.iter_mut().find_map(|workload| workload.members());
        members.ok_or_else(|| Error::NoEffect("no workload has members".to_owned()))
    }
}
