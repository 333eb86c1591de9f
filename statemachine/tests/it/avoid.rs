//! Target selection: peers get no shards if they refuse moves, never respond, or send no heartbeats while
//! others do.

use std::collections::BTreeMap;

use meshkit_statemachine::{
    DrainPeer, EndMoveStep, HoldAction, HoldShard, PeerId, PlaceCopies, StepEnd,
    load::Loads,
    plan::{
        move_backoff::MoveBackoff,
        reconcile::{self, Round},
        simulate::{Node, Scenario},
    },
    preview,
    record::{HandOff, Health, MoveStep, Shard, ShardStatus},
};

use crate::{
    shards::{move_to, observe, orders, reconcile_until_idle, shard_id, simulate, world},
    world::{World, peer_id},
};

/// A peer's response when it is asked to prepare.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Response {
    Ready,
    Failed,
    Nothing,
}

/// A leader's controller, with the number of moves that it began per target.
#[derive(Default)]
struct Leader {
    avoid: MoveBackoff,
    begun: BTreeMap<PeerId, u64>,
}

impl Leader {
    /// Runs one pass. The peer `odd` responds as given, and all others acknowledge.
    fn pass(&mut self, world: &mut World, odd: &PeerId, response: Response) -> Round {
        let mesh = world.state.mesh.clone();
        self.avoid.update_backoffs(&mesh, world.now_ms);
        let round = reconcile::round(&mesh, world.now_ms, &self.avoid, &Loads::default());
        self.avoid.track_planned(&mesh, &round.begin);
        for (_, _, to, _) in &round.begin {
            *self.begun.entry(to.clone()).or_default() += 1;
        }
        for end in round.end.clone() {
            world.run(end.into()).unwrap();
        }
        for begin in round.move_commands(&mesh, 500) {
            let of_a_drain = mesh.peers_after(None).any(|peer| peer.operation == begin.operation);
            assert!(begin.operation.is_some() && of_a_drain);
            world.run(begin.into()).unwrap();
        }
        let copies = round.copies.clone();
        world.run(PlaceCopies { copies }.into()).unwrap();
        let moving: Vec<Shard> = world.state.mesh.moving_shards().cloned().collect();
        for shard in moving {
            let moving = shard.moving.unwrap();
            assert!(moving.operation.is_some());
            let end = match (moving.step, response) {
                (MoveStep::Preparing, Response::Failed) if moving.to == *odd => StepEnd::Cancelled,
                (MoveStep::Preparing, Response::Nothing) if moving.to == *odd => continue,
                (MoveStep::Preparing | MoveStep::Stopping, _) => StepEnd::Acknowledged,
            };
            let (id, begun, step, by) = (shard.id, moving.begun, moving.step, None);
            let end = EndMoveStep {
                id,
                begun,
                step,
                end,
                by,
            };
            world.run(end.into()).unwrap();
        }
        world.now_ms += 100;
        round
    }

    fn passes(&mut self, world: &mut World, odd: &PeerId, response: Response, seconds: u64) {
        for _ in 0..seconds * 10 {
            self.pass(world, odd, response);
        }
    }

    fn begun(&self, peer: &PeerId) -> u64 {
        self.begun.get(peer).copied().unwrap_or_default()
    }
}

fn heard(peers: u8, shards: u32, replicas: u32) -> World {
    let mut world = world(peers, shards, replicas, HandOff::Exclusive);
    for peer in 0..peers {
        world
            .run(observe(&peer_id(peer), Health::Unknown, Health::Alive))
            .unwrap();
    }
    world
}

fn drain(world: &mut World, peer: u8) {
    world.run(DrainPeer { id: peer_id(peer) }.into()).unwrap();
}

#[test]
fn refused_shards_go_elsewhere_and_the_target_is_avoided() {
    let mut world = heard(4, 120, 0);
    let odd = peer_id(2);
    let had = world.state.mesh.owned_count(&odd);
    drain(&mut world, 1);
    let mut leader = Leader::default();
    leader.passes(&mut world, &odd, Response::Failed, 60);
    assert_eq!(world.state.mesh.involved_shard_count(&peer_id(1)), 0);
    assert_eq!(world.state.mesh.owned_count(&odd), had);
    let begun = leader.begun(&odd);
    assert!((1..=17).contains(&begun), "{begun}");
    leader.passes(&mut world, &odd, Response::Failed, 300);
    assert_eq!(leader.begun(&odd), begun, "no further move begins");
}

#[test]
fn only_target_is_retried_with_backoff_until_it_accepts() {
    let mut world = heard(2, 40, 0);
    let odd = peer_id(0);
    drain(&mut world, 1);
    let mut leader = Leader::default();
    leader.passes(&mut world, &odd, Response::Failed, 600);
    let begun = leader.begun(&odd);
    assert!((1..=16 + 8).contains(&begun), "{begun}");
    let round = leader.pass(&mut world, &odd, Response::Failed);
    assert_eq!(
        (round.stuck, round.waiting),
        (0, world.state.mesh.owned_count(&peer_id(1)))
    );
    leader.passes(&mut world, &odd, Response::Ready, 310);
    assert_eq!(world.state.mesh.involved_shard_count(&peer_id(1)), 0);
    world.state.mesh.scrub_memory(&mut |_| true).unwrap();
}

#[test]
fn unresponsive_target_delays_only_one_step_and_one_shard() {
    let mut world = heard(4, 120, 0);
    let odd = peer_id(2);
    drain(&mut world, 1);
    let mut leader = Leader::default();
    // This covers the timeout of one step, and of the moves begun before the first timeout.
    leader.passes(&mut world, &odd, Response::Nothing, 130);
    let left = world.state.mesh.owned_count(&peer_id(1));
    assert!(left <= 1, "{left}");
    leader.passes(&mut world, &odd, Response::Nothing, 130);
    assert_eq!(world.state.mesh.involved_shard_count(&peer_id(1)), 0);
    let begun = leader.begun(&odd);
    assert!((1..=20).contains(&begun), "{begun}");
}

#[test]
fn peer_without_heartbeats_gets_no_shards_if_others_send_them() {
    let mut world = world(4, 120, 1, HandOff::Exclusive);
    for peer in 0..3 {
        world
            .run(observe(&peer_id(peer), Health::Unknown, Health::Alive))
            .unwrap();
    }
    let silent = peer_id(3);
    let mesh = &world.state.mesh;
    let had = mesh.involved_shard_count(&silent);
    let node = Node {
        id: PeerId::new("new").unwrap(),
        weight: None,
        region: None,
        zone: None,
    };
    let played = |scenario: &Scenario| simulate(mesh, mesh.namespace(&orders()).unwrap(), scenario).unwrap();
    let lost = played(&Scenario {
        without: vec![peer_id(1)],
        ..Scenario::default()
    });
    let (before, after) = lost.loads[&silent];
    assert_eq!(before, after);
    // A simulated new peer is assumed to send heartbeats.
    let come = played(&Scenario {
        nodes: vec![node.clone()],
        ..Scenario::default()
    });
    assert!(come.loads[&node.id].1.owned > 0);
    let moved = (0..120).find(|index| {
        let owner = mesh.shard(&shard_id(*index)).unwrap().owner.clone();
        owner != Some(silent.clone())
    });
    let checks = |to: &PeerId| {
        let preview = preview(&world.state, &world.proposal(move_to(moved.unwrap(), to)));
        preview
            .checks
            .into_iter()
            .map(|check| check.measured)
            .collect::<Vec<_>>()
    };
    let noted = |to: &PeerId| checks(to).iter().any(|measured| measured.contains("was never heard"));
    assert!(noted(&silent) && !(0..3).any(|peer| noted(&peer_id(peer))));
    drain(&mut world, 1);
    reconcile_until_idle(&mut world, |_| true);
    assert_eq!(world.state.mesh.involved_shard_count(&peer_id(1)), 0);
    assert_eq!(world.state.mesh.involved_shard_count(&silent), had);
    world.run(observe(&silent, Health::Unknown, Health::Alive)).unwrap();
    drain(&mut world, 2);
    reconcile_until_idle(&mut world, |_| true);
    assert!(world.state.mesh.involved_shard_count(&silent) > had);
}

#[test]
fn drain_moves_replicas_of_held_shards_but_not_their_owners() {
    let mut world = heard(5, 100, 1);
    let going = peer_id(2);
    let copied: Vec<_> = world.state.mesh.replicas_on(&going).take(2).cloned().collect();
    for (id, hold) in copied.iter().zip([HoldAction::Pause, HoldAction::Disable]) {
        let id = id.clone();
        world.run(HoldShard { id, hold }.into()).unwrap();
    }
    let owners = |world: &World| -> Vec<_> {
        let owner = |id| world.state.mesh.shard(id).unwrap().owner.clone();
        copied.iter().map(owner).collect()
    };
    let before = owners(&world);
    drain(&mut world, 2);
    reconcile_until_idle(&mut world, |_| true);
    assert_eq!(world.state.mesh.involved_shard_count(&going), 0);
    assert_eq!(owners(&world), before);
    for (id, status) in copied.iter().zip([ShardStatus::Paused, ShardStatus::Disabled]) {
        let shard = world.state.mesh.shard(id).unwrap();
        assert_eq!((shard.status, shard.replicas.len()), (status, 1));
    }
    world.state.mesh.scrub_memory(&mut |_| true).unwrap();
}

#[test]
fn held_shard_with_a_lost_owner_keeps_its_remaining_replica() {
    let mut world = heard(6, 100, 2);
    let going = peer_id(2);
    let id = world.state.mesh.replicas_on(&going).next().unwrap().clone();
    let before = world.state.mesh.shard(&id).unwrap().clone();
    let left = before.replicas.iter().find(|peer| **peer != going).unwrap().clone();
    let pause = HoldShard {
        id: id.clone(),
        hold: HoldAction::Pause,
    };
    world.run(pause.into()).unwrap();
    let owner = before.owner.clone().unwrap();
    let scenario = Scenario {
        without: vec![owner.clone(), going.clone()],
        ..Scenario::default()
    };
    let mesh = &world.state.mesh;
    let simulated = simulate(mesh, mesh.namespace(&orders()).unwrap(), &scenario).unwrap();
    world.run(observe(&owner, Health::Alive, Health::Suspect)).unwrap();
    world.run(observe(&owner, Health::Suspect, Health::Dead)).unwrap();
    drain(&mut world, 2);
    reconcile_until_idle(&mut world, |peer| *peer != owner);
    let after = world.state.mesh.shard(&id).unwrap();
    assert_eq!((&after.owner, after.replicas.len()), (&before.owner, 2));
    assert!(after.replicas.contains(&left) && !after.replicas.contains(&going));
    for (peer, (_, load)) in &simulated.loads {
        let mesh = &world.state.mesh;
        let held = (mesh.owned_count(peer), mesh.replica_count(peer));
        assert_eq!(held, (load.owned, load.copies), "{peer} has what was simulated");
    }
}
