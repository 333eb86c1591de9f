//! More peers join at once than the list of newcomers holds.

use std::sync::Arc;

use statemachine::{
    Command, JoinPeer, PeerId, Stamp,
    load::{Estimator, Scorers},
    presence::{HeartbeatState, Report, Reports},
    rebalance::control::{Control, Observation},
    record::{Findings, Health, Newcomer},
};

use crate::{
    joining::{join, shop},
    shards::observe,
    world::World,
};

fn id(number: usize) -> PeerId {
    PeerId::new(&format!("p{number:04}")).unwrap()
}

fn start(world: &mut World, number: usize) {
    let id = id(number);
    let alive = observe(&id, Health::Unknown, Health::Alive);
    world.run(JoinPeer { id, ..join(0, 1) }.into()).unwrap();
    world.run(alive).unwrap();
}

/// Runs a step of the controller, and returns the newcomers that it lists. Its plans are dropped.
fn step(world: &mut World, control: &mut Option<Control>) -> Vec<Newcomer> {
    let (mesh, now_ms, scorers) = (&world.state.mesh, world.now_ms, Scorers::default());
    let heartbeat = Arc::new(HeartbeatState::new(now_ms, Report::default()));
    let reports: Reports = mesh
        .peers_after(None)
        .map(|peer| (peer.id.clone(), Arc::clone(&heartbeat)))
        .collect();
    let loads = Estimator::default().observe(mesh, &reports, &scorers, now_ms);
    let input = Observation {
        mesh,
        reports: &reports,
        recent: &loads.recent,
        smoothed: &loads.smoothed,
        scorers: &scorers,
        backoff: &Default::default(),
        now: Stamp {
            mesh_time_ms: now_ms,
            wall_ms: now_ms,
        },
    };
    let commands = control.get_or_insert_with(|| Control::resume(&input)).step(&input);
    for command in commands {
        if matches!(command, Command::SetRebalancer(_)) {
            world.run(command).unwrap();
        }
    }
    let record = world.state.mesh.rebalancer();
    record
        .map(|record| record.findings.newcomers.clone())
        .unwrap_or_default()
}

#[test]
fn ramp_of_a_newcomer_runs_while_it_waits_for_room_in_the_list() {
    let (world, control) = (&mut shop(1_200, 0), &mut None);
    start(world, 0);
    while world.state.mesh.unowned_count() > 0 {
        crate::joining::repair(world);
    }
    assert_eq!(step(world, control), []);
    let last = Findings::NEWCOMERS_MAX + 1;
    (1..=last).for_each(|number| start(world, number));
    let arrived_ms = world.now_ms;
    assert_eq!(step(world, control).last().unwrap().peer, id(last - 1));

    world.now_ms += 45_000;
    world.run(observe(&id(1), Health::Alive, Health::Dead)).unwrap();
    let listed = step(world, control).pop().unwrap();
    assert_eq!((listed.peer, listed.since_ms), (id(last), arrived_ms));
}
