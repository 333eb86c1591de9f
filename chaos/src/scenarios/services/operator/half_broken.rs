//! An active region that keeps responding, although its disks hang or were rolled back.

use std::time::Duration;

use api_client::methods;
use node::offline::new_history::LostHistory;
use statemachine::Role;

use super::{
    Step,
    automatic::{FAILOVER_MAX, arm},
    calls::mesh,
    disasters::{calm_and_catch_up, resume_service},
};
use crate::{
    scenarios::services::World,
    world::{
        Result, clock, ensure,
        layout::Region,
        machine::{Machine, SYNC},
        operator::Promotion,
        simulation::PHASE_TIMEOUT,
    },
};

/// The time for which the nodes are off while their disks are put back.
const DOWNTIME: Duration = Duration::from_secs(2);
/// The time for which the rolled-back cluster must not serve, before the operator acts.
const UNATTENDED: Duration = Duration::from_secs(20);

/// Lets all disks of the active cluster hang, until another region has taken over by itself.
pub(super) fn hang_disks(world: &mut World, step: Step) -> Result {
    arm(world)?;
    step.prepare(world)?;
    calm_and_catch_up(world)?;

    let from = world.observer.active();
    let hung_at = clock::now();
    world.set_write_time(from, Duration::MAX);
    world.run_until(FAILOVER_MAX, "an automatic failover", |world| {
        world.observer.active() != from
    })?;
    world.record_rollback(hung_at);

    world.advance_up_to(15)?;
    world.set_write_time(from, SYNC);
    resume_service(world, mesh(world)?.epoch(), LostHistory::default())
}

/// Puts the active cluster's disks back to before a move, restarts all peers, and then follows the runbook.
///
/// A restarted peer remembers no history, so only the passive cluster knows the higher token of that move.
pub(super) fn roll_back_disks(world: &mut World, step: Step) -> Result {
    calm_and_catch_up(world)?;
    let from = world.observer.active();
    let snapshots = Vec::from_iter(world.machines_of(from).map(Machine::snapshot));
    step.prepare(world)?;
    calm_and_catch_up(world)?;

    world.lose_region(from);
    world.record_rollback(clock::now());
    let to = furthest_passive(world)?;
    let kept = world.observer.position(to);
    let seeded_at = world.observer.seeded_at(to);
    let machines = world.machines.iter_mut().filter(|one| one.host.region() == Some(from));
    for (machine, snapshot) in machines.zip(snapshots) {
        machine.roll_back(snapshot);
    }
    world.observer.forget(from);
    world.advance(DOWNTIME)?;
    restart_peers(world)?;
    world.power_on(&world.layout.nodes(from))?;

    let has_served = world.wait_for(UNATTENDED, |world| world.observer.is_serving(from))?;
    ensure(!has_served, "the rolled-back cluster serves")?;
    let status = world.call::<methods::GetStatus>(from, Default::default())??;
    let is_reported = status.findings.iter().any(|finding| finding.name == "ROLLED_BACK");
    world.check_report(is_reported, "the status does not show the rollback");

    world.promote(to, Promotion::Lossy)??;
    world.run_until(PHASE_TIMEOUT, "the rolled-back cluster to follow", |world| {
        world.observer.role(from) == Role::Passive
    })?;
    let is_kept = mesh(world)?.contains(kept) && world.observer.seeded_at(to) == seeded_at;
    ensure(is_kept, "the newer history is lost")?;
    resume_service(world, mesh(world)?.epoch(), LostHistory::default())
}

fn furthest_passive(world: &World) -> Result<Region> {
    let regions = world.layout.regions().into_iter();
    let passives = regions.filter(|region| *region != world.observer.active());
    let furthest = passives.max_by_key(|region| world.observer.position(*region).revision);
    Ok(furthest.ok_or("there is only one region")?)
}

fn restart_peers(world: &mut World) -> Result {
    for slot in 0..world.workload.members.len() {
        while !world.workload.members[slot].instances.is_empty() {
            world.end_instance(slot, 0, "is killed");
        }
    }
    Ok(())
}
