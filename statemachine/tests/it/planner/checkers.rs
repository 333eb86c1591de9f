//! The properties of every plan, checked by replaying its moves. Each checker is tested with a planted bug.

use std::collections::{BTreeMap, BTreeSet};

use meshkit_statemachine::{
    MeshState, PeerId,
    load::Loads,
    presence::Condition,
    rebalance::planner::Goal,
    record::{MoveReason, PlanBody, PlannedMove, Shard},
};

use super::fleet::{Fleet, due, runs};
use crate::{shards::shard_id, world::peer_id};

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Violation {
    /// Apply would refuse the body, for example because a shard moves twice.
    Malformed,
    UnfitTarget,
    FewerZones,
    /// After some move, the peers are farther outside their bands than at the start.
    PrefixLessBalanced,
    /// After some move, a peer is above its band and fuller than any peer at the start.
    PrefixRaisesPeak,
    /// A due peer ends outside its band without a guardrail, or inside it with one.
    Unexplained,
    NotDeterministic,
    Cycle,
    NoEnd,
}

/// Loads of the peers that have a share, with that share.
struct Balance<'a> {
    peers: BTreeMap<&'a PeerId, (f64, f64)>,
    band: f64,
}

impl Balance<'_> {
    fn outside(&self, (load, share): (f64, f64)) -> f64 {
        ((load - share).abs() - share * self.band).max(0.0)
    }

    fn objective(&self) -> f64 {
        self.peers.values().map(|peer| self.outside(*peer)).sum()
    }

    fn peak(&self) -> f64 {
        self.peers
            .values()
            .map(|(load, share)| load / share)
            .fold(1.0 + self.band, f64::max)
    }

    fn shift(&mut self, from: &PeerId, to: &PeerId, load: u64) {
        self.peers.get_mut(from).unwrap().0 -= load as f64;
        self.peers.get_mut(to).unwrap().0 += load as f64;
    }
}

fn zone_count(mesh: &MeshState, shard: &Shard) -> usize {
    let holders = shard
        .owner
        .iter()
        .chain(&shard.replicas)
        .map(|id| &mesh.peer(id).unwrap().spec);
    holders
        .map(|spec| (&spec.region, &spec.zone))
        .collect::<BTreeSet<_>>()
        .len()
}

/// Returns the properties that a plan breaks.
pub fn violations(mesh: &MeshState, loads: &Loads, goal: &Goal, plan: &PlanBody) -> Vec<Violation> {
    let sharing = loads.peers().iter().filter(|peer| peer.has_share());
    let mut balance = Balance {
        peers: sharing
            .map(|peer| (&peer.id, (peer.load as f64, peer.share as f64)))
            .collect(),
        // The planner allows a thousandth of a percent for rounding.
        band: mesh.settings().rebalance_band_percent as f64 / 100.0 + 1e-5,
    };
    for shard in mesh.moving_shards() {
        balance.shift(
            shard.owner.as_ref().unwrap(),
            &shard.moving.as_ref().unwrap().to,
            loads.shard(&shard.id),
        );
    }
    // Each edge of a band is rounded by less than one point.
    let objective_max = balance.objective() + balance.peers.len() as f64;
    let peak_max = balance.peak() + 1e-6;
    let mut found = BTreeSet::new();
    let mut require = |holds: bool, violation| found.extend((!holds).then_some(violation));
    require(plan.check().is_ok(), Violation::Malformed);
    for planned in &plan.moves {
        let shard = mesh.shard(&planned.shard).unwrap();
        require(
            loads.peer(&planned.to).unwrap().accepts_shards(),
            Violation::UnfitTarget,
        );
        require(
            zone_count(mesh, &shard.with_owner(planned.to.clone())) >= zone_count(mesh, shard),
            Violation::FewerZones,
        );
        balance.shift(&planned.from, &planned.to, loads.shard(&planned.shard));
        require(balance.objective() <= objective_max, Violation::PrefixLessBalanced);
        require(balance.peak() <= peak_max, Violation::PrefixRaisesPeak);
    }
    for (id, &(load, share)) in &balance.peers {
        let is_due = match goal {
            Goal::Due(peers) => peers.contains(*id),
            Goal::Newcomers(peers) => peers.contains(*id) && load < share,
            Goal::Outliers => plan.share_of(id).is_some_and(|before| {
                u64::from(before.percent().abs_diff(100)) > mesh.settings().rebalance_trigger_percent
            }),
        };
        let is_explained = plan
            .not_moved
            .iter()
            .any(|guardrail| guardrail.peer.as_ref() == Some(id));
        require(
            !is_due || is_explained == (balance.outside((load, share)) > 0.0),
            Violation::Unexplained,
        );
    }
    found.into_iter().collect()
}

/// Plans twice, the second time on the state that a restarted node would load.
pub fn check_determinism(fleet: &Fleet, mut planner: impl FnMut(&Fleet) -> PlanBody) -> Result<(), Violation> {
    let mut restarted = fleet.clone();
    restarted.world.state = fleet.world.reload();
    (planner(fleet) == planner(&restarted))
        .then_some(())
        .ok_or(Violation::NotDeterministic)
}

/// Plans and executes under constant load, past every cooldown, until a plan is empty. No assignment may recur.
pub fn check_convergence(mut fleet: Fleet, mut planner: impl FnMut(&Fleet) -> PlanBody) -> Result<(), Violation> {
    let mut assignments = BTreeSet::new();
    for _ in 0..20 {
        let owners: Vec<_> = fleet
            .mesh()
            .shards_after(None)
            .map(|shard| shard.owner.clone())
            .collect();
        if !assignments.insert(owners) {
            return Err(Violation::Cycle);
        }
        let plan = planner(&fleet);
        if plan.moves.is_empty() {
            return Ok(());
        }
        fleet.execute(&plan);
        fleet.world.now_ms += 3_600_000;
    }
    Err(Violation::NoEnd)
}

/// Returns a plan of the given moves, each a shard and its target.
fn planted(fleet: &Fleet, moves: &[(u32, u8)]) -> PlanBody {
    let moves = moves.iter().map(|&(index, to)| {
        let shard = fleet.mesh().shard(&shard_id(index)).unwrap();
        let (from, to) = (shard.owner.clone().unwrap(), peer_id(to));
        PlannedMove {
            shard: shard.id.clone(),
            epoch: shard.epoch,
            from,
            to,
            load: 0,
            reason: MoveReason::Relieve,
        }
    });
    PlanBody {
        moves: moves.collect(),
        not_moved: Vec::new(),
        ..fleet.plan(Goal::Outliers)
    }
}

fn planted_violations(fleet: &Fleet, goal: &Goal, moves: &[(u32, u8)]) -> Vec<Violation> {
    violations(fleet.mesh(), &fleet.loads(), goal, &planted(fleet, moves))
}

#[test]
fn checkers_find_planted_double_move_busy_target_and_missing_guardrail() {
    let mut fleet = Fleet::with_hot_peer();
    fleet.report(3).condition = Condition::Busy;
    assert_eq!(planted_violations(&fleet, &due([]), &[(0, 1)]), []);
    assert_eq!(
        planted_violations(&fleet, &due([]), &[(0, 1), (0, 2)]),
        [Violation::Malformed]
    );
    assert_eq!(
        planted_violations(&fleet, &due([]), &[(0, 3)]),
        [Violation::UnfitTarget]
    );
    assert_eq!(
        planted_violations(&fleet, &due([0]), &[(0, 1)]),
        [Violation::Unexplained]
    );
    assert_eq!(
        planted_violations(&fleet, &Goal::Outliers, &[]),
        [Violation::Unexplained]
    );
}

#[test]
fn prefix_checker_finds_planted_swap_whose_first_half_does_harm() {
    let fleet = Fleet::new(&[100; 2], &runs([(0, 2, 600), (1, 2, 400)]));
    let found = planted_violations(&fleet, &due([0, 1]), &[(0, 1), (2, 0)]);
    assert_eq!(found, [Violation::PrefixLessBalanced, Violation::PrefixRaisesPeak]);
}

#[test]
fn zone_checker_finds_planted_move_into_zone_of_copy() {
    let fleet = Fleet::of_peers(&[100; 3], |peer, spec| spec.zone = format!("z{}", peer.min(1)));
    let fleet = fleet.with_namespace("orders", &vec![(0, 100, vec![1]); 6], |_| ());
    assert_eq!(planted_violations(&fleet, &due([]), &[(0, 1)]), []);
    assert_eq!(planted_violations(&fleet, &due([]), &[(0, 2)]), [Violation::FewerZones]);
}

#[test]
fn checkers_find_planted_randomness_cycle_and_endless_planning() {
    let fleet = Fleet::new(&[100; 3], &runs([(0, 30, 100)]));
    let mut targets = [1, 2].into_iter().cycle();
    let mut alternating = |fleet: &Fleet| planted(fleet, &[(0, targets.next().unwrap())]);
    assert_eq!(
        check_determinism(&fleet, &mut alternating),
        Err(Violation::NotDeterministic)
    );
    assert_eq!(check_convergence(fleet.clone(), alternating), Err(Violation::Cycle));
    let mut shards = 0..;
    let endless = |fleet: &Fleet| planted(fleet, &[(shards.next().unwrap(), 1)]);
    assert_eq!(check_convergence(fleet, endless), Err(Violation::NoEnd));
}
