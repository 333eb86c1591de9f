//! Two emergency failovers, of which the second promotes a region that has missed the first.
//!
//! East lowers a lease from 40 s to 3 s while no region can reach west. West takes over, and grants the 40 s that it knows.
//! West is lost too, and an owner with such a lease is cut off. A region that knows only of 3 s is then promoted.
//!
//! The seed chooses the lease, which is `presence.lease` or a namespace's, and the last region, which is east or south.

use std::time::Duration;

use api_client::methods;
use proto::v1::{self, cluster::Fencing};
use statemachine::presence::Terms;

use super::{
    LeaseScope,
    calls::{mesh, set},
    disasters::calm_and_catch_up,
    routine::set_lease,
};
use crate::{
    scenarios::services::{REQUESTS_MIN, World, invariants, plan::Plan, workload::Services},
    world::{
        Result, clock, ensure,
        layout::{
            Layout,
            Region::{self, East, South, West},
        },
        machine::Tuning,
        operator::{Promotion, promote_request},
        outcome::{Outcome, shortfalls},
        simulation::PHASE_TIMEOUT,
    },
};

/// The command line of a run, without the seed.
pub const COMMAND: &str = "missed-epoch";

const SERVICE: &str = "orders";
const LONG_LEASE: Duration = Duration::from_secs(40);
const SHORT_LEASE: Duration = Duration::from_secs(3);
/// The slots of the peer that is cut off, and of the peer that gets its keys.
const CUT_OFF: usize = 0;
const SUCCESSOR: usize = 1;

/// Runs one seed.
///
/// # Errors
/// The simulation itself failed. Violations are in the outcome.
pub fn run(seed: u64) -> Result<Outcome> {
    let scope = [LeaseScope::FirstService, LeaseScope::Mesh][(seed % 2) as usize];
    let (last, layout) = [(East, Layout([1, 1, 0])), (South, Layout([1, 1, 1]))][(seed / 2 % 2) as usize];
    let disks = tempfile::tempdir()?;
    let mut world = World::new(seed, layout, Tuning::default(), || Services::new(&plan(), disks))?;
    world.workload.has_short_leases = false;

    let played = play(&mut world, scope, last);
    let progress = world.verdict(&played);

    let mut findings = invariants::check_safety(&world.workload.evidence);
    findings.push(("progress", progress));
    Ok(Outcome {
        seed,
        command: COMMAND.to_owned(),
        findings,
        fired: world.fired.clone(),
        shortfalls: shortfalls(&[(world.workload.requests, REQUESTS_MIN, "requests")]),
        summary: vec![format!("lease of {scope:?}; promoted last: {last}")],
        simulated: clock::now(),
        record: world.log.take(),
    })
}

fn plan() -> Plan {
    Plan {
        services: vec![(SERVICE, 2)],
        namespaces: vec![v1::CreateNamespaceRequest {
            id: SERVICE.to_owned(),
            service: SERVICE.to_owned(),
            shards: 4,
            ..Default::default()
        }],
        faults: Vec::new(),
        storm: Duration::ZERO,
        request_max: Duration::from_millis(300),
        move_pause_max: Duration::ZERO,
    }
}

fn play(world: &mut World, scope: LeaseScope, last: Region) -> Result {
    world.set_up()?;
    world.run_until(PHASE_TIMEOUT, "each peer to own a shard", |world| {
        world.workload.members.iter().all(|slot| !slot.shards().is_empty())
    })?;
    set_lease(world, scope, "longer-lease", LONG_LEASE)?;
    calm_and_catch_up(world)?;

    // A lowered lease counts for two more minutes. The last write shows that they have passed.
    world.cut_link(East, West);
    world.cut_link(South, West);
    set_lease(world, scope, "shorter-lease", SHORT_LEASE)?;
    world.advance(Duration::from_millis(Terms::default().lookback_ms()) + SHORT_LEASE)?;
    set(world, "limits.peers", "100")?;
    world.advance(SHORT_LEASE)?;

    // Without east and south, the voters have no majority.
    world.lose_region(East);
    world.lose_region(South);
    let fencing = if last == East {
        Fencing::Unspecified
    } else {
        Fencing::Manual
    };
    promote(world, West, fencing)?;
    let epoch = mesh(world)?.epoch();
    world.run_until(2 * PHASE_TIMEOUT, "west to grant a lease", |world| {
        let mut tokens = world.workload.members[CUT_OFF].shards().into_values();
        tokens.any(|token| token.mesh_epoch == epoch.0)
    })?;

    let owner = world.workload.members[CUT_OFF].instances.first();
    let owner = owner.ok_or("the owner does not run")?.client.host;
    world.cut(&[owner], &world.layout.servers());
    world.lose_region(West);
    world.power_on(&world.layout.nodes(last))?;
    promote(world, last, Fencing::Manual)?;
    let still_serves = !world.workload.members[CUT_OFF].shards().is_empty();
    world.count_fault("missed-epoch", still_serves);

    world.run_until(2 * PHASE_TIMEOUT, "the other peer to serve every key", |world| {
        let successor = &world.workload.members[SUCCESSOR];
        world.workload.evidence.keys.iter().all(|key| successor.serves(key))
    })
}

/// Repeats an emergency promotion until the promises to the lost region have ended.
fn promote(world: &mut World, to: Region, fencing: Fencing) -> Result {
    world.log_line(format!("the operator promotes {to}"));
    let request = v1::PromoteClusterRequest {
        fencing: fencing.into(),
        ..promote_request(to, Promotion::Lossy)
    };
    let end = clock::now() + PHASE_TIMEOUT;
    while let Err(error) = world.call::<methods::PromoteCluster>(to, request.clone())? {
        ensure(clock::now() < end, &format!("cannot promote {to}: {error}"))?;
        world.advance(Duration::from_secs(1))?;
    }
    world.run_until(PHASE_TIMEOUT, "the promoted region to serve", |world| {
        world.observer.is_serving(to)
    })
}
