//! An operator who runs the `Next:` command of every region's status, during each outage at each step of a failover.

use std::time::Duration;

use api_client::methods;
use proto::v1;
use rand::seq::IndexedRandom;

use super::{World, operator::WRITE_TIMEOUT, step::Step};
use crate::world::{
    Result, ensure,
    layout::{Host, Region},
    operator::Promotion,
};

/// Longer than a lease, the promises and a freeze, so that the advice has stopped changing.
const STEADY: Duration = Duration::from_secs(16);
/// The time after an outage in which a peer may still report it, which fails the next pre-flight.
const LATE_REPORTS: Duration = Duration::from_secs(8);
/// Each seed plays one in this many pairs of a step and an outage. It shares no factor with the number of outages.
const STRIDE: usize = 3;

/// A lasting fault. "Source" is the cluster that was active, and "target" the one that takes over.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Outage {
    LinkCut,
    SourceIsolated,
    TargetIsolated,
    SourceLost,
    TargetLost,
    AllIsolated,
    SourceAndWitnessLost,
    TargetAndWitnessLost,
}

impl Outage {
    const ALL: [Self; 8] = [
        Self::LinkCut,
        Self::SourceIsolated,
        Self::TargetIsolated,
        Self::SourceLost,
        Self::TargetLost,
        Self::AllIsolated,
        Self::SourceAndWitnessLost,
        Self::TargetAndWitnessLost,
    ];

    fn leaves_a_majority(self) -> bool {
        !matches!(
            self,
            Self::AllIsolated | Self::SourceAndWitnessLost | Self::TargetAndWitnessLost
        )
    }
}

/// An advised command that changes the active cluster.
#[derive(Debug)]
enum Remedy {
    Deliver(Region, Vec<u8>),
    TakeOver(Region),
}

/// Plays a third of all pairs. Three consecutive seeds cover all of them.
pub(super) fn play(world: &mut World, seed: u64) -> Result {
    let steps = std::iter::once(None).chain(Step::ALL.map(Some));
    let pairs = steps.flat_map(|step| Outage::ALL.map(|outage| (step, outage)));
    for (step, outage) in pairs.skip(seed as usize % STRIDE).step_by(STRIDE) {
        let name = format!("{outage:?} after {}", step.map_or("no failover", Step::name));
        world.log_line(format!("case begins: {name}"));
        let played = world.follow_advice_in(step, outage).and_then(|()| world.settle());
        played.map_err(|error| format!("{name}: {error}"))?;
        world.advance(LATE_REPORTS)?;
    }
    Ok(())
}

impl World {
    fn follow_advice_in(&mut self, step: Option<Step>, outage: Outage) -> Result {
        let source = self.observer.active();
        let mut passives = self.layout.regions();
        passives.retain(|region| *region != source);
        let target = *passives.choose(&mut self.rng).ok_or("there is no passive")?;
        if let Some(step) = step {
            self.run_to(step, target)?.abort();
            self.network.heal();
        }
        let lost = self.begin_outage(outage, source, target);
        self.advance(STEADY)?;

        // All operators read their status before the first one acts.
        let (mut remedies, was_served) = (Vec::new(), self.is_any_serving());
        for region in self.layout.regions().into_iter().filter(|region| Some(*region) != lost) {
            let status = self.call::<methods::GetReplication>(region, Default::default())??;
            self.log_line(format!("{region} advises `{}`", status.next));
            let remedy = self.try_command(region, &status.next, &status, lost);
            remedies.extend(remedy.map_err(|error| format!("{region} advises `{}`: {error}", status.next))?);
        }
        let harmful = format!("a cluster takes writes, and the advice is {remedies:?}");
        ensure(!was_served || remedies.is_empty(), &harmful)?;
        if (step, outage) == (Some(Step::HandedOver), Outage::SourceIsolated) {
            let delivers = |remedy: &Remedy| matches!(remedy, Remedy::Deliver(..));
            let is_unanimous = remedies.len() == self.layout.regions().len() && remedies.iter().all(delivers);
            ensure(is_unanimous, "a region does not advise delivering the hand-over")?;
        }
        // An interrupted emergency failover is a second fault, which may need an override.
        let is_planned = step.is_none_or(Step::is_planned);
        let must_resume = !remedies.is_empty() || (is_planned && outage.leaves_a_majority());
        self.apply_remedies(remedies)?;
        if must_resume {
            self.run_until(WRITE_TIMEOUT, "the advice to end the outage", Self::is_any_serving)?;
        }
        Ok(())
    }

    fn is_any_serving(&self) -> bool {
        let mut regions = self.layout.regions().into_iter();
        regions.any(|region| self.observer.is_serving(region))
    }

    /// Returns the region that has lost power.
    fn begin_outage(&mut self, outage: Outage, source: Region, target: Region) -> Option<Region> {
        let (isolated, lost) = match outage {
            Outage::LinkCut => {
                self.cut_link(source, target);
                (vec![], None)
            }
            Outage::SourceIsolated => (vec![source], None),
            Outage::TargetIsolated => (vec![target], None),
            Outage::AllIsolated => (self.layout.regions(), None),
            Outage::SourceLost | Outage::SourceAndWitnessLost => (vec![], Some(source)),
            Outage::TargetLost | Outage::TargetAndWitnessLost => (vec![], Some(target)),
        };
        isolated.into_iter().for_each(|region| self.isolate(region));
        if lost.is_some_and(|region| self.lose_region(region)) && !outage.leaves_a_majority() {
            self.power_off(&[Host::Witness]);
        }
        lost
    }

    /// Runs the part of a command that changes nothing, which has to succeed. Returns the change that it leads to.
    fn try_command(
        &mut self,
        at: Region,
        command: &str,
        status: &v1::ReplicationStatus,
        lost: Option<Region>,
    ) -> Result<Option<Remedy>> {
        let named = |id: &str| Region::named_in(id).ok_or("it names no cluster");
        match command.split_whitespace().collect::<Vec<_>>()[..] {
            [] | ["mesh", "replication", "watch"] => {}
            ["mesh", "replication", "tail"] => {
                drop(self.call::<methods::ListTail>(at, Default::default())??);
            }
            ["mesh", "replication", "status", "--in-cluster", id] => {
                drop(self.call::<methods::GetReplication>(named(id)?, Default::default())??);
            }
            ["mesh", "clusters", "promote", id, "--emergency", "--dry-run"] => {
                self.dry_run(named(id)?, Promotion::Lossless)??;
                return Ok(Some(Remedy::TakeOver(named(id)?)));
            }
            ["mesh", "clusters", "promote", id, "--confirm", _] => {
                let from = named(&status.failover.as_ref().ok_or("no failover runs")?.from)?;
                return match self.fetch_hand_over(from, named(id)?, lost)? {
                    Some(signed) => Ok(Some(Remedy::Deliver(named(id)?, signed))),
                    None => self.try_command(at, status.next_fallback(), status, lost),
                };
            }
            _ => return Err("no operator may run that without checking first".into()),
        }
        Ok(None)
    }

    /// Makes the CLI's check before it prints the command that delivers a hand-over.
    fn fetch_hand_over(&mut self, from: Region, to: Region, lost: Option<Region>) -> Result<Option<Vec<u8>>> {
        if lost.is_some_and(|lost| lost == from || lost == to) {
            return Ok(None);
        }
        let successor = self.call::<methods::GetReplication>(to, Default::default())??;
        let hand_over = self.call::<methods::GetHandOver>(from, Default::default())?.ok();
        Ok(hand_over
            .filter(|_| successor.next_fallback.is_some())
            .map(|hand_over| hand_over.signed))
    }

    /// Applies the remedies in turn. A later one may be refused, and the invariants judge those that are not.
    fn apply_remedies(&mut self, remedies: Vec<Remedy>) -> Result {
        for (index, remedy) in remedies.into_iter().enumerate() {
            let result = match remedy {
                Remedy::TakeOver(region) => self.promote(region, Promotion::Lossy)?.map(drop),
                Remedy::Deliver(region, signed) => {
                    let request = v1::DeliverHandOverRequest {
                        signed,
                        ..Default::default()
                    };
                    self.call::<methods::DeliverHandOver>(region, request)?.map(drop)
                }
            };
            if index == 0 {
                result?;
            }
        }
        Ok(())
    }
}
