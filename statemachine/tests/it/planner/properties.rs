//! Random fleets. [`Fleet::plan`] applies the checkers of prefix safety, zones, targets and guardrails to every plan.

use meshkit_statemachine::{HoldAction, HoldShard, presence::Condition, rebalance::planner::Goal};
use proptest::{collection::vec, prelude::*, sample::select};

use super::{
    checkers::{check_convergence, check_determinism},
    fleet::{Fleet, Seed, due, newcomers, percent_after},
};
use crate::shards::shard_id;

/// Unequal peers in three zones, some busy, with two namespaces. One has copies, the other selects the even peers.
#[derive(Debug, Clone)]
struct Case {
    capacities: Vec<u64>,
    /// Owner, load, and the distance of the copy's holder from the owner.
    orders: Vec<(u8, u64, u8)>,
    carts: Vec<(u8, u64)>,
    busy: u8,
    paused: u32,
    goal: Goal,
}

fn case() -> impl Strategy<Value = Case> {
    let load = || prop_oneof![1 => Just(0_u64), 4 => Just(100), 8 => 1..400_u64, 2 => 400..4_000_u64];
    let goal = prop_oneof![
        Just(Goal::Outliers),
        vec(0..8_u8, 1..12).prop_map(due),
        vec(0..8_u8, 1..4).prop_map(newcomers)
    ];
    let capacities = vec(select(&[100_u64, 100, 200, 400][..]), 2..=8);
    (
        capacities,
        vec((0..7_u8, load(), 0..7_u8), 1..50),
        vec((0..7_u8, load()), 1..20),
        0..16_u8,
        0..60_u32,
        goal,
    )
        .prop_map(|(capacities, orders, carts, busy, paused, goal)| Case {
            capacities,
            orders,
            carts,
            busy,
            paused,
            goal,
        })
}

impl Case {
    fn fleet(&self) -> Fleet {
        let peers = self.capacities.len() as u8;
        let copied = |&(owner, load, distance): &(u8, u64, u8)| {
            (owner % peers, load, vec![(owner + 1 + distance % (peers - 1)) % peers])
        };
        let orders: Vec<Seed> = self.orders.iter().map(copied).collect();
        let carts: Vec<Seed> = self
            .carts
            .iter()
            .map(|(owner, load)| (owner % peers / 2 * 2, *load, Vec::new()))
            .collect();
        let mut fleet = Fleet::of_peers(&self.capacities, |peer, spec| {
            spec.zone = format!("z{}", peer % 3);
            spec.labels = [("parity".into(), (peer % 2).to_string())].into();
        })
        .with_namespace("orders", &orders, |_| ())
        .with_namespace("carts", &carts, |spec| spec.peers = "parity=0".into());
        if self.busy < peers {
            fleet.report(self.busy).condition = Condition::Busy;
        }
        if (self.paused as usize) < orders.len() {
            fleet.run(HoldShard {
                id: shard_id(self.paused),
                hold: HoldAction::Pause,
            });
        }
        fleet
    }
}

proptest! {
    #[test]
    fn plans_are_deterministic_prefix_safe_and_keep_zones(case in case()) {
        let outcome = check_determinism(&case.fleet(), |fleet| fleet.plan(case.goal.clone()));
        prop_assert_eq!(outcome, Ok(()));
    }

    #[test]
    fn repeated_plans_terminate_without_a_cycle(case in case()) {
        let outcome = check_convergence(case.fleet(), |fleet| fleet.plan(case.goal.clone()));
        prop_assert_eq!(outcome, Ok(()));
    }

    #[test]
    fn small_shards_bring_every_peer_into_its_band_with_one_plan(
        capacities in vec(100..=200_u64, 2..=5),
        shards in vec((0..4_u8, 80..=120_u64), 100..120),
    ) {
        let peers = capacities.len() as u8;
        let seed = |(owner, load): (u8, u64)| (owner % peers, load, Vec::new());
        let mut fleet = Fleet::new(&capacities, &shards.into_iter().map(seed).collect::<Vec<_>>());
        let plan = fleet.plan(due(0..peers));
        for peer in 0..peers {
            prop_assert!((90..=110).contains(&percent_after(&plan, peer)), "{:?}", plan.not_moved);
        }
        fleet.execute(&plan);
        prop_assert_eq!(fleet.plan(Goal::Outliers).moves, []);
    }
}
