//! The operator's script: a few actions from the runbooks, drawn from the seed.
//!
//! The faults of members and nodes go on meanwhile. Every action returns what it took, so all shards can be served in
//! the end. An action counts as fired only if it had its effect.

pub mod automatic;
mod calls;
mod disasters;
mod half_broken;
pub mod missed_epoch;
mod routine;

use std::{collections::BTreeSet, fmt, time::Duration};

use harness::truth::FaultClass;
use rand::{
    RngExt,
    rngs::StdRng,
    seq::{IndexedRandom, SliceRandom},
};

use self::{
    Action::{
        AutomaticFailover, Disable, Drain, EmergencyFailover, HungRegion, PlannedFailover, Recover, Recreate, Restore,
        RolledBackRegion,
    },
    disasters::Backups,
};
use super::{World, faults::Fault, keys::Key};
use crate::world::{Result, clock, layout::Layout};

/// The number of attempts at an action among faults, which can spoil it.
const ATTEMPTS_MAX: usize = 2;
/// Timeout for an effect that the faults of members and nodes can delay, on top of any wait for leases.
const EFFECT_TIMEOUT: Duration = Duration::from_secs(120);
/// The values that a lease is set to, in seconds. The default is 10.
const LEASES_S: [u64; 8] = [1, 2, 2, 3, 5, 20, 30, 60];

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Action {
    Drain,
    Disable,
    Recreate,
    Restore,
    Recover,
    PlannedFailover,
    EmergencyFailover,
    AutomaticFailover,
    HungRegion,
    RolledBackRegion,
}

impl Action {
    fn class(self) -> FaultClass {
        match self {
            Drain => FaultClass::HandOver,
            Disable | Recreate => FaultClass::Disabling,
            PlannedFailover => FaultClass::ControlPlane,
            Restore | Recover | EmergencyFailover | AutomaticFailover | HungRegion | RolledBackRegion => {
                FaultClass::Rollback
            }
        }
    }

    fn name(self) -> &'static str {
        match self {
            Drain => "drain",
            Disable => "disable",
            Recreate => "recreate",
            Restore => "restore",
            Recover => "recover",
            PlannedFailover => "planned-failover",
            EmergencyFailover => "emergency-failover",
            AutomaticFailover => "automatic-failover",
            HungRegion => "hung-region",
            RolledBackRegion => "rolled-back-region",
        }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum LeaseScope {
    /// The setting `presence.lease`.
    Mesh,
    /// All namespaces of the first service.
    FirstService,
}

/// An action, and the events just before it.
#[derive(Debug, Clone, Copy)]
struct Step {
    action: Action,
    /// A new lease.
    lease: Option<Duration>,
    /// The place in which the lease is changed.
    scope: LeaseScope,
    /// A fault for the owner of the shard that the action is about.
    fault: Option<Fault>,
}

/// The operator's part of a seed.
pub(super) struct Script {
    pub layout: Layout,
    steps: Vec<Step>,
}

impl Script {
    pub fn draw(rng: &mut StdRng, has_regions: bool) -> Self {
        let (layout, disasters): (_, &[&[Action]]) = match rng.random_range(0..10) {
            roll if has_regions => (
                [[3, 1, 0], [3, 3, 0], [3, 1, 1]][roll as usize % 3],
                &[
                    &[AutomaticFailover],
                    &[Recover],
                    &[Restore],
                    &[HungRegion],
                    &[RolledBackRegion],
                ],
            ),
            0..4 => ([3, 0, 0], &[&[]]),
            4..6 => ([3, 0, 0], &[&[Restore], &[Restore, Restore], &[Restore, Restore]]),
            6..8 => ([3, 0, 0], &[&[Recover], &[Recover], &[Recover, Restore]]),
            8 => (
                [3, 1, 0],
                &[&[EmergencyFailover], &[EmergencyFailover, PlannedFailover]],
            ),
            _ => ([3, 3, 0], &[&[PlannedFailover], &[EmergencyFailover]]),
        };
        let mut actions = pick(rng, disasters).to_vec();
        let count = rng.random_range(2..=3);
        actions.resize_with(count, || pick(rng, &[Drain, Disable, Recreate, Recreate]));
        actions.shuffle(rng);
        let faults = [
            Fault::LostWatch,
            Fault::LostWatch,
            Fault::Isolation,
            Fault::Isolation,
            Fault::Isolation,
            Fault::Freeze,
            Fault::Crash,
        ];
        let step = |action| Step {
            action,
            lease: rng.random_bool(0.5).then(|| Duration::from_secs(pick(rng, &LEASES_S))),
            scope: LeaseScope::Mesh,
            fault: rng.random_bool(0.7).then(|| pick(rng, &faults)),
        };
        let mut steps = Vec::from_iter(actions.into_iter().map(step));

        // Drawn last, so that the seeds that tests name keep their actions.
        for step in &mut steps {
            if step.lease.is_some() && rng.random() {
                step.scope = LeaseScope::FirstService;
            }
        }
        Self {
            layout: Layout(layout),
            steps,
        }
    }

    pub fn play(&self, world: &mut World) -> Result {
        let mut backups = Backups::default();
        for (index, step) in self.steps.iter().enumerate() {
            if self.steps[index..].iter().any(|later| later.action == Restore) {
                backups.take(world)?;
            }
            world.advance_up_to(5)?;
            let (began, mut has_fired) = (clock::now(), false);
            for _ in 0..ATTEMPTS_MAX {
                world.log_line(format!("the operator begins: {step}"));
                has_fired = step.perform(world, &mut backups)?;
                if has_fired {
                    break;
                }
            }
            has_fired = has_fired || step.perform_in_calm(world, &mut backups)?;
            world.record_fault(step.action.name(), step.action.class(), None, began..clock::now());
            world.count_fault(step.action.name(), has_fired);
        }
        Ok(())
    }
}

impl Step {
    /// Returns true if the action had its effect.
    fn perform(self, world: &mut World, backups: &mut Backups) -> Result<bool> {
        match self.action {
            Drain => routine::drain(world, self),
            Disable => routine::disable(world, self),
            Recreate => routine::recreate(world, self),
            Restore => backups.restore(world, self),
            Recover => disasters::recover(world, self),
            PlannedFailover => disasters::hand_over(world, self),
            EmergencyFailover => disasters::take_over(world, self),
            AutomaticFailover => automatic::lose_region(world, |world| self.prepare(world).map(drop)).map(|()| true),
            HungRegion => half_broken::hang_disks(world, self).map(|()| true),
            RolledBackRegion => half_broken::roll_back_disks(world, self).map(|()| true),
        }
    }

    /// Makes a last attempt while all faults pause. Returns true if the action had its effect.
    fn perform_in_calm(self, world: &mut World, backups: &mut Backups) -> Result<bool> {
        world.log_line(format!("the faults pause, and the operator begins: {self}"));
        world.pause_faults()?;
        world.recover()?;
        // A peer may still be stopping or restarting, and a drain needs one that takes the shards.
        calls::wait_for(world, EFFECT_TIMEOUT, calls::are_all_peers_alive)?;
        let has_fired = Self { fault: None, ..self }.perform(world, backups)?;
        world.workload.schedule.is_paused = false;
        Ok(has_fired)
    }

    /// Picks a served key, moves its shard, changes the lease, and starts the fault. The owner meets it with the longer lease.
    ///
    /// After the move, neither a backup nor a new placement gives the shard to the victim, so a rival owner can appear.
    fn prepare(self, world: &mut World) -> Result<Key> {
        let before = routine::lease(world, self.scope)?;
        if let Some(lease) = self.lease.filter(|lease| *lease > before) {
            routine::set_lease(world, self.scope, "longer-lease", lease)?;
            world.advance(before / 2)?;
        }
        calls::expect(world, world.workload.lease_max, "a shard to be served", |world| {
            !self.targets(world).is_empty()
        })?;
        let (member, key) = self
            .targets(world)
            .choose(&mut world.rng)
            .cloned()
            .ok_or("no shard is served")?;
        let member = routine::move_away(world, member, &key)?;
        if let Some(fault) = self.fault {
            let lease = routine::lease(world, self.scope)?;
            // A stuck watch tests a deletion only if it lasts until the new namespace has owners.
            let least = match (self.action, fault) {
                (Recreate, Fault::LostWatch) => lease + Duration::from_secs(20),
                _ => lease,
            };
            let duration = world.rng.random_range(least..=least + Duration::from_secs(20));
            world.inject(fault, member, duration)?;
        }
        if let Some(lease) = self.lease.filter(|lease| *lease < before) {
            routine::set_lease(world, self.scope, "shorter-lease", lease)?;
        }
        Ok(key)
    }

    /// Returns the served keys that the action can take, each with the index of its member.
    fn targets(self, world: &World) -> Vec<(usize, Key)> {
        let members = &world.workload.members;
        let has_sibling = |service: &str| members.iter().filter(|other| other.service == service).count() > 1;
        let keys = &BTreeSet::from_iter(&world.workload.evidence.keys);
        let owners = members.iter().enumerate();
        owners
            .filter(|(_, member)| self.scope == LeaseScope::Mesh || member.service == members[0].service)
            .filter(|(_, member)| self.action != Drain || has_sibling(&member.service))
            .flat_map(|(index, member)| {
                let served = keys.iter().copied().filter(|key| member.serves(key));
                served.map(move |key| (index, key.clone()))
            })
            .collect()
    }
}

fn pick<T: Copy>(rng: &mut StdRng, items: &[T]) -> T {
    items[rng.random_range(0..items.len())]
}

impl fmt::Display for Step {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.action.name())?;
        self.lease
            .iter()
            .try_for_each(|lease| write!(f, " + lease {lease:?} of {:?}", self.scope))?;
        self.fault.iter().try_for_each(|fault| write!(f, " + {fault:?}"))
    }
}

impl fmt::Display for Script {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let steps: Vec<_> = self.steps.iter().map(Step::to_string).collect();
        f.write_str(&steps.join(", "))
    }
}
