//! Times the planner on one thread, from the replicated state and the estimated loads to the plan's body.

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use statemachine::{
    MeshState, ObservePeers, Placement, SetConfig, ShapeNamespace,
    load::{Estimator, Loads, Scorers},
    presence::{HOTTEST_MAX, HeartbeatState, HotShard, Report},
    rebalance::planner::{Goal, PlanRequest, plan},
    record::{Health, PlanBody},
};

use crate::{
    Error, Result,
    world::{BATCH, START_MS, World, peer},
};

/// Shards per namespace, in the small and in the large mesh.
const SIZES: [u32; 2] = [1_000, 10_000];
const ROUNDS: usize = 5;
/// The load of an ordinary peer.
const LOAD: u64 = 1_000_000;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Scenario {
    HotPeers,
    Uneven,
    Newcomers,
    NothingFits,
}

impl Scenario {
    const ALL: [Self; 4] = [Self::HotPeers, Self::Uneven, Self::Newcomers, Self::NothingFits];

    const fn name(self) -> &'static str {
        match self {
            Self::HotPeers => "one peer in 100 has twice the load",
            Self::Uneven => "loads from 50 % to 150 %",
            Self::Newcomers => "one peer in 20 is filled from 10 %",
            Self::NothingFits => "every peer is due, and nothing fits",
        }
    }

    /// Returns a peer's load, and the loads of its hottest shards.
    fn load(self, peer: u64) -> (u64, Vec<u64>) {
        let zipf = |load: u64| {
            (
                load,
                (0..HOTTEST_MAX as u64).map(|rank| load / (20 + 4 * rank)).collect(),
            )
        };
        match self {
            Self::HotPeers => zipf(if peer.is_multiple_of(100) { 2 * LOAD } else { LOAD }),
            Self::Uneven => zipf(LOAD * (50 + peer * 37 % 101) / 100),
            Self::Newcomers => zipf(if peer.is_multiple_of(20) { LOAD / 10 } else { LOAD }),
            // One or two shards are too heavy to move, and the others too light to matter.
            Self::NothingFits => (LOAD * (1 + peer % 2) + 1_000, vec![LOAD; 1 + peer as usize % 2]),
        }
    }

    fn loads(self, mesh: &MeshState) -> Arc<Loads> {
        let reports = mesh.peers_after(None).zip(0..).map(|(peer, number)| {
            let (load, hottest) = self.load(number);
            let hottest = mesh
                .owned_by(&peer.id)
                .zip(hottest)
                .map(|(id, load)| HotShard { id: id.clone(), load });
            let report = Report {
                capacity: 2 * LOAD,
                load,
                hottest: hottest.collect(),
                ..Report::default()
            };
            (peer.id.clone(), Arc::new(HeartbeatState::new(START_MS, report)))
        });
        Estimator::default()
            .observe(mesh, &reports.collect(), &Scorers::default(), START_MS)
            .recent
    }

    /// Returns the time of planning once, and the number of moves.
    fn time(self, mesh: &MeshState, loads: &Loads) -> Result<(Duration, usize)> {
        let goal = match self {
            Self::Newcomers => {
                Goal::Newcomers(mesh.peers_after(None).step_by(20).map(|peer| peer.id.clone()).collect())
            }
            Self::HotPeers | Self::Uneven | Self::NothingFits => Goal::Outliers,
        };
        let request = PlanRequest {
            goal,
            now_ms: START_MS,
            wall_ms: START_MS,
            ..PlanRequest::default()
        };
        let start = Instant::now();
        let moves = plan(mesh, loads, &request).moves.len();
        let time = start.elapsed();
        if (moves == 0) != (self == Self::NothingFits) {
            return Err(Error::Invalid(format!(
                "the plan for \"{}\" has {moves} moves",
                self.name()
            )));
        }
        Ok((time, moves))
    }
}

pub fn run(peers: usize, namespaces: usize, progress: impl Fn(&str)) -> Result<String> {
    let [small, large] = SIZES.map(|shards| {
        progress(&format!("{namespaces} namespaces of {shards} shards"));
        populate(peers, namespaces, shards)
    });
    let meshes = [small?.state.mesh, large?.state.mesh];
    let [few, many] = SIZES.map(|shards| namespaces * shards as usize);
    let mut lines = vec![
        format!("| {peers} peers | {few} shards, ms | moves | {many} shards, ms | moves | ratio of times |"),
        "|---|---|---|---|---|---|".to_owned(),
    ];
    for scenario in Scenario::ALL {
        progress(scenario.name());
        let [small, large] = medians(scenario, &meshes)?;
        let ratio = large.0.div_duration_f64(small.0);
        let [small, large] = [small, large].map(|(time, moves)| format!("{} | {moves}", time.as_millis()));
        lines.push(format!("| {} | {small} | {large} | {ratio:.1} |", scenario.name()));
    }
    Ok(lines.join("\n"))
}

/// Plans for both meshes in turns, so that neither finds its state in the processor's caches.
fn medians(scenario: Scenario, meshes: &[MeshState; 2]) -> Result<[(Duration, usize); 2]> {
    let mut sides = meshes.each_ref().map(|mesh| (mesh, scenario.loads(mesh), Vec::new()));
    for _ in 0..ROUNDS {
        for (mesh, loads, results) in &mut sides {
            results.push(scenario.time(mesh, loads)?);
        }
    }
    Ok(sides.map(|(_, _, mut results)| *results.select_nth_unstable(ROUNDS / 2).1))
}

/// Returns a mesh of live peers with equally many shards. Each shard has one copy.
fn populate(peers: usize, namespaces: usize, shards: u32) -> Result<World> {
    let mut world = World::with_peers(peers)?;
    let set = [
        ("limits.shards", namespaces * shards as usize),
        ("rebalance.plan_moves", PlanBody::MOVES_MAX),
    ];
    let set = set.map(|(name, value)| (name.to_owned(), value as u64)).into();
    world.apply(SetConfig { set, reset: Vec::new() }.into())?;
    for number in 0..peers {
        world.apply(
            ObservePeers {
                seen: vec![(peer(number)?, Health::Unknown, Health::Alive)],
            }
            .into(),
        )?;
    }
    for number in 0..namespaces {
        let (_, operation) = world.create_namespace(number, shards, 1)?;
        let place = |index: u32| {
            let shard = number * shards as usize + index as usize;
            // A prime above the most peers scatters neighbouring shards, as hashing does.
            let owner = shard * 10_391 % peers;
            let copy = (owner + 1 + shard % (peers - 1)) % peers;
            Ok(Placement {
                owner: Some(peer(owner)?),
                replicas: vec![peer(copy)?],
            })
        };
        for done in (0..shards).step_by(BATCH) {
            let placements = (done..shards).take(BATCH).map(place).collect::<Result<_>>()?;
            world.apply(
                ShapeNamespace {
                    operation: operation.clone(),
                    done,
                    placements,
                }
                .into(),
            )?;
        }
    }
    Ok(world)
}
