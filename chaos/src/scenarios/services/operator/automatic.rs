//! Automatic failover: the faults that must not cause one, and the loss of a region without an operator.

use std::{sync::atomic::Ordering, time::Duration};

use api_client::methods;
use harness::truth::FaultClass;
use node::offline::new_history::LostHistory;
use rand::RngExt;

use super::{
    Action, LeaseScope, Step,
    calls::{mesh, set},
    disasters::{Backups, calm_and_catch_up, hand_over, mend, resume_service, send_moves},
    pick,
    routine::{move_away, set_lease},
};
use crate::{
    scenarios::services::{
        World,
        evidence::{OPEN, Span},
        faults::Fault,
        member::asks_for_short_lease,
    },
    world::{
        Result, clock, ensure,
        layout::{
            Host,
            Region::{self, East, West},
        },
        process::Pause,
        simulation::PHASE_TIMEOUT,
    },
};

const SECOND: Duration = Duration::from_secs(1);
/// The promised time from the loss of a region to the next write. A fault of this length would have caused a failover.
pub(super) const FAILOVER_MAX: Duration = Duration::from_secs(20);
/// The longest stop and start under a new token, beyond the wait for requests.
const RESTART_MAX: Duration = SECOND;

type Drill = fn(&mut World) -> Result;

#[rustfmt::skip]
const FALSE_ALARMS: [(&str, Drill); 9] = [
    ("cut-link", |world| hold(world, |world| world.cut_link(East, West))),
    ("lost-witness", |world| hold(world, |world| _ = world.power_off(&[Host::Witness]))),
    ("rolling-restart", restart_in_turn),
    ("flapping-link", flap),
    ("paused-passive", pause_passive),
    ("clock-jump", jump_clocks),
    // A third region would rightly take over in these three.
    ("lagging-passive", leave_passive_behind),
    ("restored-passive", restore_passive),
    ("late-majority", reach_witness_late),
];

/// Plays half of the false alarms and a real loss, while nothing else fails. East is active again afterwards.
pub fn drill(world: &mut World, seed: u64) -> Result {
    set_lease(world, LeaseScope::Mesh, "longer-lease", 60 * SECOND)?;
    let count = FALSE_ALARMS.len() - 3 * (world.layout.regions().len() - 2);
    for (name, drill) in FALSE_ALARMS[..count].iter().skip(seed as usize % 2).step_by(2) {
        arm(world)?;
        expect_no_failover(world, name, *drill)?;
    }
    lose_region_in_calm(
        world,
        [None, Some(Fault::Isolation), Some(Fault::LostWatch)][seed as usize % 3],
    )?;
    calm_and_catch_up(world)?;
    expect_no_failover(world, "second-loss", lose_active)?;
    set_lease(world, LeaseScope::Mesh, "shorter-lease", 10 * SECOND)?;
    let failback = Step {
        action: Action::PlannedFailover,
        lease: None,
        scope: LeaseScope::Mesh,
        fault: None,
    };
    ensure(hand_over(world, failback)?, "the failback has failed")
}

/// Sets the shortest silence, and waits until the status says so.
pub fn arm(world: &mut World) -> Result {
    set(world, "replication.auto_failover", "10s")?;
    calm_and_catch_up(world)?;
    let end = clock::now() + PHASE_TIMEOUT;
    loop {
        let status = read_status(world, world.observer.active())?;
        if status.starts_with("armed") && status.ends_with("10 s of silence") {
            return Ok(());
        }
        ensure(clock::now() < end, &format!("automatic failover stays {status}"))?;
        world.advance(SECOND)?;
    }
}

fn read_status(world: &mut World, region: Region) -> Result<String> {
    let status = world.call::<methods::GetReplication>(region, Default::default())??;
    let status = status.auto_failover.unwrap_or_default();
    Ok(format!("{}: {}", status.state, status.detail))
}

fn expect_no_failover(world: &mut World, name: &str, drill: Drill) -> Result {
    let (began, epoch) = (clock::now(), mesh(world)?.epoch());
    world.log_line(format!("the drill {name} begins"));
    drill(world)?;
    world.heal()?;
    calm_and_catch_up(world)?;
    world.record_fault(name, FaultClass::ControlPlane, None, began..clock::now());
    world.count_fault(name, true);
    ensure(mesh(world)?.epoch() == epoch, &format!("{name} caused a failover"))?;
    world.wait_until_all_served()
}

fn hold(world: &mut World, fault: impl FnOnce(&mut World)) -> Result {
    fault(world);
    world.advance(FAILOVER_MAX)
}

fn lose_active(world: &mut World) -> Result {
    hold(world, |world| _ = world.lose_region(world.observer.active()))
}

fn restart_in_turn(world: &mut World) -> Result {
    for _ in world.layout.nodes(East) {
        let (leader, _) = world.leader(East)?;
        world.power_off(&[leader]);
        world.advance(4 * SECOND)?;
        world.power_on(&[leader])?;
        calm_and_catch_up(world)?;
    }
    Ok(())
}

fn flap(world: &mut World) -> Result {
    for _ in 0..4 {
        world.isolate(East);
        world.advance(6 * SECOND)?;
        ensure(world.heal()?, "the cut held nothing back")?;
        world.advance(2 * SECOND)?;
    }
    Ok(())
}

/// The passive wakes with a long silence on its clock, while the active region is away for a moment.
fn pause_passive(world: &mut World) -> Result {
    let pause = pick(&mut world.rng, &[Pause::Stop, Pause::Suspend]);
    hold(world, |world| world.set_pause(West, Some(pause)))?;
    world.isolate(East);
    world.set_pause(West, None);
    world.advance(7 * SECOND)
}

fn jump_clocks(world: &mut World) -> Result {
    world.isolate(East);
    for jump_ms in [3_600_000, -3_600_000] {
        for machine in world.machines.iter().filter(|one| one.host.region() != Some(East)) {
            machine.clock.wall_ahead_ms.fetch_add(jump_ms, Ordering::Relaxed);
        }
        world.advance(7 * SECOND / 2)?;
    }
    Ok(())
}

fn leave_passive_behind(world: &mut World) -> Result {
    world.cut_link(East, West);
    let end = clock::now() + PHASE_TIMEOUT;
    while world.observer.position(East).revision.0 <= world.observer.position(West).revision.0 + 100 {
        ensure(clock::now() < end, "east writes too little")?;
        send_moves(world, world.leader(East)?.0, 40)?;
        world.advance(SECOND)?;
    }
    world.advance(2 * SECOND)?;
    lose_active(world)?;
    // West catches up from a node that cannot renew the lease alone.
    world.network.heal();
    world.power_on(&[Host::Node(East, 1)])?;
    world.advance(4 * SECOND)
}

fn restore_passive(world: &mut World) -> Result {
    let (_, backup) = Backups::download(world)?;
    world.restore(West, "west-b", &backup, LostHistory::default())?;
    lose_active(world)?;
    world.destroy(West);
    Ok(())
}

/// During so long a cut, an operator could have put east in charge without the voters.
fn reach_witness_late(world: &mut World) -> Result {
    world.cut(&world.layout.nodes(West), &[Host::Witness]);
    world.lose_region(East);
    world.advance(75 * SECOND)?;
    hold(world, |world| _ = world.network.heal())?;
    let status = read_status(world, West)?;
    world.check_report(
        status.ends_with("an operator may have acted"),
        &format!("automatic failover is {status}"),
    );
    Ok(())
}

/// Moves a shard in the history that will be lost. Its new owner meets `fault`, and all other keys must stay served.
fn lose_region_in_calm(world: &mut World, fault: Option<Fault>) -> Result {
    let (began, mut victim) = (clock::now(), None);
    lose_region(world, |world| {
        let taker = move_between_long_leases(world)?;
        victim = fault.map(|_| taker);
        fault.map_or(Ok(()), |fault| world.inject(fault, taker, 90 * SECOND))
    })?;
    world.advance(5 * SECOND)?;
    world.wait_until_all_served()?;
    world.record_fault("lost-region", FaultClass::Rollback, None, began..clock::now());
    check_kept(world, began, victim)
}

/// Returns the new owner. Both peers' leases outlast the failover, so both could serve the shard afterwards.
fn move_between_long_leases(world: &mut World) -> Result<usize> {
    let (members, keys) = (&world.workload.members, &world.workload.evidence.keys);
    let keys = keys.iter().filter(|key| *key.namespace == members[0].service);
    let owned = keys.filter_map(|key| Some((members.iter().position(|one| one.serves(key))?, key.clone())));
    let (giver, key) = owned
        .min_by_key(|(slot, _)| asks_for_short_lease(*slot))
        .ok_or("no key is served")?;
    let (mut owner, end) = (giver, clock::now() + PHASE_TIMEOUT);
    while owner == giver || asks_for_short_lease(owner) {
        ensure(clock::now() < end, "a shard does not move")?;
        owner = move_away(world, owner, &key)?;
    }
    Ok(owner)
}

/// Checks that each key that was not moved has stayed with its process, without a gap, until the token of the new epoch.
fn check_kept(world: &mut World, since: Duration, victim: Option<usize>) -> Result {
    let (services, epoch, mut kept) = (&world.workload, mesh(world)?.epoch().0, 0);
    let healthy = (0..services.members.len()).filter(|slot| !asks_for_short_lease(*slot) && victim != Some(*slot));
    let healthy = Vec::from_iter(healthy.map(|slot| &services.members[slot].name));
    let first = services
        .evidence
        .claims()
        .find(|one| one.fact.token.mesh_epoch == epoch);
    let resumed = first.map_or(OPEN, |claim| claim.from);
    for Span { fact, from, until } in &services.evidence.assignments {
        if *from > since || *until < resumed + 5 * SECOND || !healthy.contains(&&fact.peer) {
            continue;
        }
        let mut claims = services
            .evidence
            .claims()
            .filter(|one| one.fact.key == fact.key && one.until > since);
        let (old, new) = claims.next().zip(claims.next()).ok_or("a kept key has no new token")?;
        ensure(
            new.fact.token.mesh_epoch == epoch && new.from <= old.until + services.request_max + RESTART_MAX,
            &format!("a key was not kept: {old}, and then {new}"),
        )?;
        kept += 1;
    }
    world.count_fault("kept-keys", kept > 0);
    Ok(())
}

/// Powers off or cuts off the active cluster, and lets it return after another has taken over.
///
/// A link fails before `prepare`, whose writes are therefore lost, unless a third region has them.
pub(super) fn lose_region(world: &mut World, prepare: impl FnOnce(&mut World) -> Result) -> Result {
    arm(world)?;
    // The cut may last long, and the operator keeps moving shards.
    set(world, "replication.auto_failover_loss", "10000")?;
    calm_and_catch_up(world)?;
    let (from, tenures, cut_at) = (world.observer.active(), world.observer.tenures.len(), clock::now());
    let (old, mut others) = (world.layout.nodes(from), world.layout.servers());
    others.retain(|host| !old.contains(host));
    world.cut(
        &old,
        &world
            .layout
            .nodes(others[0].region().ok_or("there is only one region")?),
    );
    prepare(world)?;
    if world.rng.random() {
        world.lose_region(from);
    } else {
        world.cut(&old, &others);
    }
    let lost_at = clock::now();
    world.run_until(FAILOVER_MAX, "an automatic failover", |world| {
        world.observer.active() != from
    })?;
    world.record_rollback(cut_at);
    set(world, "replication.auto_failover_loss", "100")?;
    let taken = clock::now() - lost_at;
    world.log_line(format!("the first write took {taken:?}"));
    ensure(taken <= FAILOVER_MAX, "the first write was late")?;
    world.advance_up_to(15)?;
    let status = read_status(world, world.observer.active())?;
    world.check_report(status.starts_with("used"), &format!("automatic failover is {status}"));
    mend(world, &old, &others);
    world.power_on(&old)?;
    resume_service(world, mesh(world)?.epoch(), LostHistory::default())?;
    ensure(
        world.observer.tenures.len() == tenures + 1,
        "a second cluster took over",
    )
}
