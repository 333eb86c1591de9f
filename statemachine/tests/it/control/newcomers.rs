//! Peers that join or return are filled without a command.

use meshkit_statemachine::{
    CancelPlan, CordonPeer, DrainPeer, PatchPeer, PatchPeerSpec, UncordonPeer, UndrainPeer,
    presence::Condition,
    record::{GuardrailRule, Health, PlanPurpose, PlanState, RebalancerState::*},
};

use super::simulation::*;
use crate::{
    shards::{move_to, observe},
    world::peer_id,
};

const NO_RAMP: (&str, u64) = ("rebalance.ramp", 0);

#[test]
fn sixth_peer_is_within_ten_percent_in_30_seconds() {
    // Capacity 0 means that the peers report no load.
    for capacity in [1_000_000, 0] {
        let mut sim = Simulation::new(5, 320, &[NO_RAMP, ("rebalance.mode", OFF)]);
        sim.join(5);
        (0..6).for_each(|peer| sim.peer(peer).capacity = capacity);
        sim.run(30 * SECOND);
        assert!(
            sim.percents().iter().all(|percent| (95..=105).contains(percent)),
            "{:?}",
            sim.percents()
        );
        assert_eq!(sim.switches.len() as u64, sim.owned(5));
        assert_eq!((sim.state(), sim.plans(), sim.findings().outside_count), (Steady, 1, 0));
    }
}

#[test]
fn newcomer_follows_its_ramp_and_never_exceeds_110_percent() {
    let mut sim = Simulation::placed(20, 1_260);
    sim.loads.fill_with(|| 700 + random(&mut sim.seed, 600));
    sim.noise_percent = 30;
    sim.set("rebalance.ramp", 200 * SECOND);
    sim.run(MINUTE);
    sim.join(20);
    for second in 1..=300_u64 {
        sim.tick();
        let ramp = (second / 2).min(100);
        assert!(
            (ramp.saturating_sub(30)..=ramp + 10).contains(&sim.percent(20)),
            "{}% at {second} s",
            sim.percent(20)
        );
        if second == 100 {
            sim.elect();
        }
    }
    assert!(
        sim.percent(20) >= 90 && sim.plans() <= 8,
        "{}% after {} plans",
        sim.percent(20),
        sim.plans()
    );
    assert_eq!(sim.findings().newcomers, []);
}

#[test]
fn newcomer_whose_report_ignores_its_shards_is_not_overfilled() {
    for ramp_ms in [0, MINUTE] {
        let mut sim = Simulation::new(5, 320, &[("rebalance.ramp", ramp_ms)]);
        sim.join(5);
        sim.peer(5).claimed_load = Some(0);
        sim.run(3 * MINUTE);
        assert!((90..=110).contains(&sim.percent(5)), "{:?}", sim.percents());
        assert_eq!(sim.findings().newcomers, []);
    }
}

#[test]
fn rolling_restart_moves_each_load_once_out_and_once_back() {
    // A short stop ends before the peer is suspected. A short gap ends during its ramp.
    for (down_ms, gap_ms) in [
        (30 * SECOND, 90 * SECOND),
        (2 * SECOND, 90 * SECOND),
        (10 * SECOND, 20 * SECOND),
    ] {
        let mut sim = Simulation::new(9, 9 * 64, &[("rebalance.mode", AUTO)]);
        for peer in 0..9 {
            sim.peer(peer).condition = Condition::HandingOver;
            sim.until(25 * SECOND, |sim| sim.owned(peer) == 0);
            sim.peer(peer).condition = Condition::Leaving;
            sim.tick();
            sim.peer(peer).is_silent = true;
            sim.run(down_ms);
            (sim.peer(peer).is_silent, sim.peer(peer).condition) = (false, Condition::Ready);
            sim.run(gap_ms);
        }
        sim.run(15 * MINUTE);
        let permille =
            |purpose| sim.switches.iter().filter(|switch| switch.purpose == purpose).count() * 1_000 / (9 * 64);
        let [left, joined, balance] = [None, Some(PlanPurpose::Newcomers), Some(PlanPurpose::Load)].map(permille);
        println!("left {left}, joined {joined}, balance {balance}, {:?}", sim.percents());
        // A peer that leaves during the previous one's ramp holds more than its share, and fills that one directly.
        let (left_max, joined_max) = if gap_ms < MINUTE { (1_125, 500) } else { (1_050, 1_050) };
        assert!(left <= left_max && joined <= joined_max && balance <= 20);
        assert!(sim.percents().iter().all(|percent| (90..=110).contains(percent)));
    }
}

#[test]
fn peer_back_from_dead_is_filled_during_the_incident_rest() {
    let mut sim = Simulation::new(5, 100, &[NO_RAMP]);
    sim.peer(2).is_silent = true;
    sim.until(MINUTE, |sim| sim.owned(2) == 0);
    sim.peer(2).is_silent = false;
    sim.until(20 * SECOND, |sim| sim.percent(2) >= 95);
}

#[test]
fn peer_that_dies_and_returns_between_two_observations_is_filled() {
    let mut sim = Simulation::new(5, 100, &[NO_RAMP, ("rebalance.mode", OFF)]);
    sim.run(MINUTE);
    sim.commit(observe(&peer_id(2), Health::Alive, Health::Dead)).unwrap();
    for _ in 0..50 {
        sim.reconcile();
        sim.acknowledge();
    }
    assert_eq!(sim.owned(2), 0);
    sim.commit(observe(&peer_id(2), Health::Dead, Health::Alive)).unwrap();
    sim.until(20 * SECOND, |sim| sim.percent(2) >= 95);
}

#[test]
fn partly_drained_peer_is_filled_after_an_undrain() {
    let mut sim = Simulation::new(4, 400, &[NO_RAMP]);
    sim.operate(DrainPeer { id: peer_id(1) });
    sim.until(MINUTE, |sim| sim.percent(1) < 90);
    sim.operate(UndrainPeer { id: peer_id(1) });
    sim.run(30 * SECOND);
    assert!(sim.percent(1) >= 95, "{:?}", sim.percents());
}

#[test]
fn uncordon_with_a_higher_weight_is_no_arrival() {
    let mut sim = Simulation::new(4, 100, &[NO_RAMP]);
    // Without load reports, shares follow the weights.
    (0..4).for_each(|peer| sim.peer(peer).capacity = 0);
    move_away(&mut sim, 1, 2);
    sim.operate(CordonPeer { id: peer_id(1) });
    sim.operate(PatchPeerSpec {
        attributes: PatchPeer {
            id: peer_id(1),
            labels: Default::default(),
            metadata: Default::default(),
            remove_labels: Vec::new(),
            remove_metadata: Vec::new(),
        },
        role: None,
        region: None,
        zone: None,
        endpoints: Vec::new(),
        weight: Some(400),
    });
    sim.tick();
    sim.operate(UncordonPeer { id: peer_id(1) });
    sim.run(15 * MINUTE);
    assert_eq!((sim.switches.len(), sim.state()), (2, PlanPending));
}

#[test]
fn uncordoned_peer_is_filled_if_it_lost_shards_or_owns_none() {
    for (peer, lost) in [(1, 15), (4, 0)] {
        let mut sim = Simulation::new(4, 100, &[NO_RAMP]);
        sim.join(4);
        sim.operate(CordonPeer { id: peer_id(peer) });
        sim.elect();
        sim.run(MINUTE);
        move_away(&mut sim, peer, lost);
        assert!(sim.percent(peer) < 60);
        sim.operate(UncordonPeer { id: peer_id(peer) });
        sim.until(30 * SECOND, |sim| sim.percent(peer) >= 90);
    }
}

/// Moves shards from a peer to peer 0 by hand.
fn move_away(sim: &mut Simulation, peer: u8, shards: usize) {
    for _ in 0..shards {
        let index = sim.mesh().owned_by(&peer_id(peer)).next().unwrap().index;
        sim.operate(move_to(index, &peer_id(0)));
        sim.run(3 * SECOND);
    }
}

#[test]
fn evenly_placed_peers_are_no_newcomers_whatever_they_report() {
    let mut sim = Simulation::placed(4, 100);
    sim.heat(0, 25, 500);
    sim.peer(3).capacity *= 4;
    sim.run(5 * MINUTE);
    assert_eq!(sim.switches, []);
}

#[test]
fn fill_larger_than_one_plan_continues_at_once() {
    let mut sim = Simulation::new(2, 90, &[NO_RAMP, ("rebalance.plan_moves", 7)]);
    sim.join(2);
    sim.until(30 * SECOND, |sim| sim.owned(2) == 30);
    assert_eq!(sim.plans(), 5);
}

#[test]
fn fill_continues_if_the_moved_shards_turn_out_lighter() {
    let mut sim = Simulation::new(4, 200, &[NO_RAMP]);
    sim.heat(0, usize::MAX, 400);
    sim.set("rebalance.mode", OFF);
    sim.run(MINUTE);
    sim.join(4);
    sim.until_state(MINUTE, Executing);
    assert!(sim.plan().total < 30);
    sim.loads.fill(1_000);
    sim.run(30 * SECOND);
    assert!((90..=110).contains(&sim.percent(4)), "{:?}", sim.percents());
}

#[test]
fn newcomer_of_a_quiet_pool_gets_its_number_of_idle_shards() {
    for (busy, ramp_ms) in [(1, 0), (2, 0), (2, MINUTE)] {
        let mut sim = Simulation::new(2, 60, &[("rebalance.ramp", ramp_ms)]);
        sim.loads.fill(0);
        sim.loads[..busy].fill(1_000);
        sim.run(MINUTE);
        sim.join(2);
        sim.run(3 * MINUTE);
        assert_eq!([0, 1, 2].map(|peer| sim.owned(peer)), [20; 3], "{busy} busy shards");
        assert_eq!((sim.switches.len(), sim.findings().newcomers), (20, vec![]));
    }
}

#[test]
fn plan_for_load_at_the_moment_of_arrival_obeys_the_ramp() {
    let mut sim = Simulation::new(5, 200, &[("rebalance.mode", OFF), ("rebalance.ramp", HOUR)]);
    sim.heat(0, usize::MAX, 400);
    sim.run(MINUTE);
    sim.join(5);
    // The second heartbeat makes it alive.
    sim.tick();
    sim.set("rebalance.mode", AUTO);
    sim.until_state(MINUTE, Completed);
    assert_eq!((sim.plan().purpose, sim.owned(5)), (PlanPurpose::Load, 0));
}

#[test]
fn setting_off_fills_no_peer() {
    let mut sim = Simulation::new(5, 100, &[("rebalance.newcomers", OFF)]);
    sim.join(5);
    sim.run(2 * MINUTE);
    assert_eq!(sim.plans(), 0);
    assert_eq!(sim.explain(Some(5)).guardrails[0].rule, GuardrailRule::NewcomersOff);
}

#[test]
fn setting_propose_asks_for_one_approval() {
    let mut sim = Simulation::new(5, 120, &[("rebalance.newcomers", PROPOSE)]);
    sim.join(5);
    sim.run(20 * SECOND);
    assert_eq!((sim.state(), sim.owned(5)), (PlanPending, 0));
    sim.approve();
    sim.run(2 * MINUTE);
    assert_eq!((sim.state(), sim.owned(5), sim.plans()), (Steady, 20, 1));
}

#[test]
fn cancelled_fill_is_not_made_again_by_any_leader() {
    let mut sim = Simulation::new(5, 120, &[NO_RAMP]);
    sim.join(5);
    sim.until_state(MINUTE, Executing);
    sim.operate(CancelPlan { id: sim.plan().id });
    sim.run(MINUTE);
    sim.elect();
    sim.run(MINUTE);
    assert_eq!((sim.plans(), sim.owned(5)), (1, 0));
}

#[test]
fn refusing_newcomer_is_retried_with_backoff_and_delays_no_other() {
    let mut sim = Simulation::new(4, 120, &[NO_RAMP]);
    sim.join(4);
    sim.join(5);
    sim.peer(4).refuses = true;
    sim.until(30 * SECOND, |sim| sim.percent(5) >= 90);
    sim.run(10 * MINUTE);
    let failed = sim
        .mesh()
        .plans()
        .filter(|plan| plan.state == PlanState::Failed)
        .count();
    assert!((3..=8).contains(&failed), "{failed}");
    sim.peer(4).refuses = false;
    sim.until(6 * MINUTE, |sim| sim.percent(4) >= 90);
}

#[test]
fn busy_newcomer_is_filled_once_it_is_ready() {
    let mut sim = Simulation::new(5, 120, &[NO_RAMP]);
    sim.join(5);
    sim.peer(5).condition = Condition::Busy;
    sim.run(2 * MINUTE);
    assert!(
        sim.owned(5) == 0 && sim.rules().contains(&GuardrailRule::Busy),
        "{:?}",
        sim.findings()
    );
    sim.peer(5).condition = Condition::Ready;
    sim.until(20 * SECOND, |sim| sim.percent(5) >= 95);
}
