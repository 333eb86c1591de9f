//! The seeded scenario: every fault, in a random order, with random victims and durations.

mod half_broken;
mod links;

use std::{sync::atomic::Ordering, time::Duration};

use api_client::methods;
use rand::{
    RngExt,
    seq::{IndexedRandom, SliceRandom},
};
use tokio::time::Instant;

use super::{World, step::Step};
use crate::world::{
    Result,
    impairment::faults::LinkFault,
    layout::{Host, Layout, Region},
    operator::Promotion,
    process::Pause,
    simulation::PHASE_TIMEOUT,
};

/// Longer than the active cluster's lease and the voters' promises.
const BEYOND_LEASE: Duration = Duration::from_secs(7);
const STORM_ROUNDS: usize = 5;
const HOUR_MS: i64 = 3_600_000;

#[derive(Debug, Clone, Copy)]
pub(super) enum Fault {
    ActiveLoss,
    PassiveLoss,
    OneWayCuts,
    Pause(Pause),
    WitnessRestart,
    ClockRates,
    WallClocks,
    RivalPromotions,
    Storm,
    HoldLeader,
    HoldActive,
    CutLeader,
    HungDisks,
    Links(LinkFault),
    PowerLoss(Step),
}

impl Fault {
    pub fn all() -> Vec<Self> {
        let plain = [
            Self::ActiveLoss,
            Self::PassiveLoss,
            Self::OneWayCuts,
            Self::OneWayCuts,
            Self::Pause(Pause::Stop),
            Self::Pause(Pause::Suspend),
            Self::WitnessRestart,
            Self::ClockRates,
            Self::WallClocks,
            Self::RivalPromotions,
            Self::Storm,
            Self::HoldLeader,
            Self::HoldActive,
            Self::CutLeader,
            Self::HungDisks,
        ];
        plain
            .into_iter()
            .chain(LinkFault::ALL.map(Self::Links))
            .chain(Step::ALL.map(Self::PowerLoss))
            .collect()
    }

    fn name(self) -> String {
        match self {
            Self::ActiveLoss => "active-loss",
            Self::PassiveLoss => "passive-loss",
            Self::OneWayCuts => "one-way-cuts",
            Self::Pause(Pause::Stop | Pause::Crawl) => "stop",
            Self::Pause(Pause::Suspend) => "suspend",
            Self::WitnessRestart => "witness-restart",
            Self::ClockRates => "clock-rates",
            Self::WallClocks => "wall-clocks",
            Self::RivalPromotions => "rival-promotions",
            Self::Storm => "storm",
            Self::HoldLeader => "hold-leader",
            Self::HoldActive => "hold-active",
            Self::CutLeader => "cut-leader",
            Self::HungDisks => "hung-disks",
            Self::Links(fault) => fault.name(),
            Self::PowerLoss(step) => return format!("power-loss@{}", step.name()),
        }
        .to_owned()
    }
}

/// Returns the layout of a seed. Five consecutive seeds cover all layouts.
pub(super) fn layout(seed: u64) -> Layout {
    Layout([[1, 1, 0], [1, 1, 1], [3, 1, 0], [3, 3, 0], [1, 3, 1]][(seed % 5) as usize])
}

pub(super) fn play(world: &mut World, mut faults: Vec<Fault>) -> Result {
    world.start_moving_shards()?;
    let has_followers = world.layout.0.iter().any(|nodes| *nodes > 1);
    faults.retain(|fault| has_followers || !matches!(fault, Fault::HoldLeader | Fault::CutLeader));
    faults.shuffle(&mut world.rng);
    for fault in faults {
        let active = world.observer.active();
        let mut passives = world.layout.regions();
        passives.retain(|region| *region != active);
        let passive = *passives.choose(&mut world.rng).ok_or("there is no passive")?;
        world.log_line(format!(
            "fault begins: {}; {active} is active, {passive} passive",
            fault.name()
        ));
        let fired = world
            .inject(fault, active, passive)
            .and_then(|fired| world.settle().map(|()| fired));
        let fired = fired.map_err(|error| format!("{}: {error}", fault.name()))?;
        world.count_fault(&fault.name(), fired);
        // Otherwise the next fault hits while peers still wait for their leases.
        if world.rng.random() {
            world.wait_served()?;
        }
        world.advance_up_to(1)?;
    }
    Ok(())
}

impl World {
    /// Runs one fault. Returns true if its effect was observed.
    fn inject(&mut self, fault: Fault, active: Region, passive: Region) -> Result<bool> {
        match fault {
            Fault::ActiveLoss => {
                let fired = self.lose_region(active);
                self.advance_up_to(8)?;
                self.take_over(passive).map(|()| fired)
            }
            Fault::PassiveLoss => {
                let fired = self.lose_region(passive);
                self.advance(BEYOND_LEASE)?;
                self.wait_for_write(active).map(|()| fired)
            }
            Fault::OneWayCuts => self.cut_at_random(active, passive),
            Fault::Pause(pause) => self.pause_and_wake(active, passive, pause),
            Fault::WitnessRestart => self.restart_witness(active, passive),
            Fault::ClockRates => self.race_lease(active, passive),
            Fault::WallClocks => self.skew_wall_clocks(active, passive),
            Fault::RivalPromotions => self.promote_all(active),
            Fault::Storm => self.run_storm(passive),
            Fault::HoldLeader => self.hold_leader(active),
            Fault::HoldActive => self.hold_active(active, passive),
            Fault::CutLeader => self.cut_leader(active),
            Fault::HungDisks => self.hang_disks(active, passive),
            Fault::Links(fault) => self.impair(fault),
            Fault::PowerLoss(step) => self.lose_power_at(step, active, passive),
        }
    }

    /// Cuts single directions between sites. A promotion may then succeed or be refused, but has to be safe.
    fn cut_at_random(&mut self, active: Region, passive: Region) -> Result<bool> {
        let sites = [
            self.layout.nodes(active),
            self.layout.nodes(passive),
            vec![Host::Witness],
        ];
        for (one, other, percent) in [(0, 1, 100), (0, 2, 70), (1, 2, 20)] {
            if self.rng.random_ratio(percent, 100) {
                let (from, to) = if self.rng.random() { (one, other) } else { (other, one) };
                self.cut_one_way(&sites[from], &sites[to]);
                self.advance_up_to(2)?;
            }
        }
        let call = self.begin_promotion(passive, Promotion::Lossy)?;
        self.advance(Duration::from_secs(2))?;
        self.advance_up_to(10)?;
        let fired = self.heal()?;
        self.join(call).map(|_| fired)
    }

    /// Replaces a paused region. It wakes while it is cut off, so only its own clock can stop it from serving.
    fn pause_and_wake(&mut self, active: Region, passive: Region, pause: Pause) -> Result<bool> {
        let position = self.observer.position(active);
        // Right after a commit, a response is in flight.
        self.run_until(BEYOND_LEASE, "a commit", |world| {
            world.observer.position(active) != position
        })?;
        let position = self.observer.position(active);
        self.set_pause(active, Some(pause));
        let takeover = self.take_over(passive);
        let stood_still = self.observer.position(active) == position;
        self.isolate(active);
        self.set_pause(active, None);
        takeover?;
        self.advance_up_to(4).map(|()| stood_still)
    }

    /// Restarts the witness while the lease depends on its promise, which the restart erases.
    fn restart_witness(&mut self, active: Region, passive: Region) -> Result<bool> {
        self.cut_link(active, passive);
        self.advance(BEYOND_LEASE)?;
        self.wait_for_write(active)?;
        let fired = self.power_off(&[Host::Witness]);
        self.isolate(active);
        self.power_on(&[Host::Witness])?;
        self.take_over(passive).map(|()| fired)
    }

    /// Promotes at the earliest moment. Fires if the machines' timers drifted apart by over 1.9 % meanwhile.
    fn race_lease(&mut self, active: Region, passive: Region) -> Result<bool> {
        let timers = |world: &Self| -> Vec<Instant> {
            let processes = world.machines.iter().flat_map(|machine| &machine.process);
            processes.map(|process| process.enter(Instant::now)).collect()
        };
        let before = timers(self);
        self.isolate(active);
        self.take_over(passive)?;
        let elapsed: Vec<_> = timers(self)
            .into_iter()
            .zip(before)
            .map(|(now, before)| now - before)
            .collect();
        Ok(elapsed.iter().max().copied() > elapsed.iter().min().map(|least| least.mul_f64(1.019)))
    }

    /// Sets a passive's wall clocks an hour off. A planned failover is then refused, but lag and emergency failovers
    /// are unaffected.
    fn skew_wall_clocks(&mut self, active: Region, passive: Region) -> Result<bool> {
        let shift = |world: &Self, ms| {
            for machine in world.machines_of(passive) {
                machine.clock.wall_ahead_ms.fetch_add(ms, Ordering::Relaxed);
            }
        };
        self.wait_for_preflight(passive)?;
        let skew_ms = if self.rng.random() { HOUR_MS } else { -HOUR_MS };
        shift(self, skew_ms);
        self.advance(Duration::from_secs(2))?;
        for region in [active, passive] {
            for cluster in self
                .call::<methods::GetReplication>(region, Default::default())??
                .clusters
            {
                let lag = cluster.lag_seconds;
                self.check_report(
                    (0.0..2.0).contains(&lag),
                    &format!("{region} reports a lag of {lag} s for {}", cluster.id),
                );
            }
        }
        let fired = self
            .promote(passive, Promotion::Planned)?
            .is_err_and(|error| error.detail().contains("clock"));
        self.lose_region(active);
        self.take_over(passive)?;
        shift(self, -skew_ms);
        Ok(fired)
    }

    /// Promotes every cluster at once, and heals the network while they vote. Fires if a promotion was refused.
    fn promote_all(&mut self, active: Region) -> Result<bool> {
        self.isolate(active);
        self.advance(BEYOND_LEASE)?;
        let mut calls = Vec::new();
        for region in self.layout.regions() {
            calls.push(self.begin_promotion(region, Promotion::Lossy)?);
        }
        self.advance_up_to(2)?;
        self.heal()?;
        calls
            .into_iter()
            .try_fold(false, |fired, call| Ok(self.join(call)?.is_err() || fired))
    }

    /// Interrupts a failover with overlapping cuts, power losses and promotions. Any of the promotions may be refused.
    fn run_storm(&mut self, target: Region) -> Result<bool> {
        let step = Step::ALL[self.rng.random_range(0..Step::ALL.len())];
        let (mut calls, mut fired) = (vec![self.run_to(step, target)?], false);
        for _ in 0..STORM_ROUNDS {
            let mut regions = self.layout.regions();
            regions.shuffle(&mut self.rng);
            let [victim, candidate] = [regions[0], regions[1]].map(|region| self.layout.nodes(region));
            match self.rng.random_range(0..6) {
                0 | 1 => self.isolate(regions[0]),
                2 => self.cut_one_way(&victim, &candidate),
                3 => fired |= self.power_off(&victim),
                4 => fired |= self.power_off(&candidate[..1]),
                _ => fired |= self.power_off(&[Host::Witness]),
            }
            let promotions = [
                Promotion::Planned,
                Promotion::Lossless,
                Promotion::Lossy,
                Promotion::Lossy,
            ];
            let promotion = promotions[self.rng.random_range(0..promotions.len())];
            calls.push(self.begin_promotion(regions[1], promotion)?);
            self.advance_up_to(10)?;
            if self.rng.random_ratio(2, 3) {
                fired |= self.heal()?;
                self.advance_up_to(1)?;
            }
        }
        fired |= self.heal()?;
        calls.into_iter().try_for_each(|call| self.join(call).map(drop))?;
        Ok(fired)
    }

    fn lose_power_at(&mut self, step: Step, source: Region, target: Region) -> Result<bool> {
        let call = self.run_to(step, target)?;
        let (actor, other) = match step {
            Step::FreezeReplicated | Step::HandOverReplicated | Step::Voted | Step::WitnessVoted | Step::Seized => {
                (target, source)
            }
            Step::Begun
            | Step::Frozen
            | Step::HandedOver
            | Step::Fenced
            | Step::SeedBegun
            | Step::SeedStaged
            | Step::SeedFinished => (source, target),
        };
        let victims = match self.rng.random_range(0..7) {
            0 | 1 if step == Step::WitnessVoted => vec![Host::Witness],
            0 | 1 => vec![self.leader(actor)?.0],
            2 | 3 => self.layout.nodes(actor),
            4 => vec![self.leader(other)?.0],
            5 => self.layout.nodes(other),
            _ => self.layout.servers(),
        };
        let fired = self.power_off(&victims);
        // The operator either aborts the call, or the SDK retries it with the same idempotency key.
        if self.rng.random() {
            call.abort();
        }
        // An isolated source may return first, and find the promotion abandoned.
        if self.rng.random() {
            self.log_line(format!("{} cut links heal", self.network.heal()));
        }
        self.advance_up_to(14)?;
        self.heal()?;
        self.run_until(PHASE_TIMEOUT, "the promotion to end", |_| call.is_finished())
            .map(|()| fired)
    }
}
