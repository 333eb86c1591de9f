//! A mesh whose shards have given owners and loads, and whose peers report them exactly.

use std::{collections::BTreeMap, sync::Arc};

use meshkit_statemachine::{
    AdvancePlan, ApprovePlan, Command, CreateNamespace, CreatePlan, EndMoveStep, MeshState, NamespaceId, PeerId,
    Placement, SetConfig, SetRebalancePolicy, ShapeNamespace, StepEnd,
    load::{Estimator, Loads, Scorers},
    presence::{HeartbeatState, HotShard, Report},
    rebalance::planner::{self, Goal, PlanRequest},
    record::{HandOff, Health, NamespaceSpec, PeerSpec, PlanBody, PlanPurpose, RebalancePolicy, Scope, ShardId},
};

use crate::{
    shards::{observe, orders, spec},
    world::{World, peer_id, register},
};

/// A shard's owner, its load, and the holders of its copies.
pub type Seed = (u8, u64, Vec<u8>);

/// Returns shards without copies, from runs of (owner, count, load).
pub fn runs(runs: impl IntoIterator<Item = (u8, usize, u64)>) -> Vec<Seed> {
    runs.into_iter()
        .flat_map(|(owner, count, load)| vec![(owner, load, Vec::new()); count])
        .collect()
}

pub fn due(peers: impl IntoIterator<Item = u8>) -> Goal {
    Goal::Due(peers.into_iter().map(peer_id).collect())
}

pub fn newcomers(peers: impl IntoIterator<Item = u8>) -> Goal {
    Goal::Newcomers(peers.into_iter().map(peer_id).collect())
}

/// Returns a peer's load after the plan, in percent of its share.
pub fn percent_after(plan: &PlanBody, peer: u8) -> u32 {
    plan.shares_after()
        .iter()
        .find(|share| share.peer == peer_id(peer))
        .unwrap()
        .percent()
}

pub fn received(plan: &PlanBody, peer: u8) -> usize {
    plan.moves.iter().filter(|planned| planned.to == peer_id(peer)).count()
}

#[derive(Clone)]
pub struct Fleet {
    pub world: World,
    /// Each peer's report, without its load.
    reports: BTreeMap<PeerId, Report>,
    pub shard_loads: BTreeMap<ShardId, u64>,
}

impl Fleet {
    /// Returns live peers without shards.
    pub fn of_peers(capacities: &[u64], edit: impl Fn(u8, &mut PeerSpec)) -> Self {
        let mut fleet = Self {
            world: World::new(),
            reports: BTreeMap::new(),
            shard_loads: BTreeMap::new(),
        };
        for (peer, &capacity) in (0..).zip(capacities) {
            let Command::RegisterPeer(mut command) = register(peer) else {
                unreachable!()
            };
            edit(peer, &mut command.spec);
            fleet.run(Command::RegisterPeer(command));
            fleet.run(observe(&peer_id(peer), Health::Unknown, Health::Alive));
            fleet.reports.insert(
                peer_id(peer),
                Report {
                    capacity,
                    ..Report::default()
                },
            );
        }
        fleet
    }

    /// Returns peers in one zone, with the shards of the namespace `orders`.
    pub fn new(capacities: &[u64], shards: &[Seed]) -> Self {
        Self::of_peers(capacities, |_, _| ()).with_namespace("orders", shards, |_| ())
    }

    /// Returns ten peers with twenty shards each. Peer 0 is at 200 % of its share, and the others at 89 %.
    pub fn with_hot_peer() -> Self {
        Self::new(
            &[100; 10],
            &runs((0..10).map(|peer| (peer, 20, if peer == 0 { 225 } else { 100 }))),
        )
    }

    pub fn with_namespace(mut self, name: &str, shards: &[Seed], edit: impl Fn(&mut NamespaceSpec)) -> Self {
        let id = NamespaceId::new(name).unwrap();
        let replicas = shards.iter().map(|(_, _, copies)| copies.len()).max().unwrap();
        let mut spec = spec(shards.len() as u32, replicas as u32, HandOff::Overlap);
        edit(&mut spec);
        self.run(CreateNamespace { id: id.clone(), spec });
        let operation = self.mesh().namespace(&id).unwrap().operation.clone().unwrap();
        let place = |(owner, _, copies): &Seed| Placement {
            owner: Some(peer_id(*owner)),
            replicas: copies.iter().copied().map(peer_id).collect(),
        };
        for (done, batch) in (0..).step_by(200).zip(shards.chunks(200)) {
            self.run(ShapeNamespace {
                operation: operation.clone(),
                done,
                placements: batch.iter().map(place).collect(),
            });
        }
        for (index, (_, load, _)) in (0..).zip(shards) {
            self.shard_loads.insert(
                ShardId {
                    namespace: id.clone(),
                    index,
                },
                *load,
            );
        }
        self
    }

    pub fn mesh(&self) -> &MeshState {
        &self.world.state.mesh
    }

    pub fn run(&mut self, command: impl Into<Command>) {
        self.world.run(command.into()).unwrap();
    }

    pub fn set(&mut self, name: &str, value: u64) {
        self.run(SetConfig {
            set: [(name.to_owned(), value)].into(),
            reset: Vec::new(),
        });
    }

    /// Sets the rebalance policy of `orders`, starting from the default.
    pub fn set_policy(&mut self, edit: impl Fn(&mut RebalancePolicy)) {
        let policy = self.mesh().namespace(&orders()).unwrap().spec.policy;
        let mut rebalance = RebalancePolicy::default();
        edit(&mut rebalance);
        self.run(SetRebalancePolicy {
            id: orders(),
            policy: Some(policy),
            rebalance,
        });
    }

    pub fn report(&mut self, peer: u8) -> &mut Report {
        self.reports.get_mut(&peer_id(peer)).unwrap()
    }

    pub fn loads(&self) -> Arc<Loads> {
        let now_ms = self.world.now_ms;
        let reports = self.reports.iter().map(|(peer, report)| {
            let owned = self.mesh().owned_by(peer);
            let hottest: Vec<HotShard> = owned
                .map(|id| HotShard {
                    id: id.clone(),
                    load: self.shard_loads[id],
                })
                .collect();
            let load = hottest.iter().map(|shard| shard.load).sum();
            (
                peer.clone(),
                Arc::new(HeartbeatState::new(
                    now_ms,
                    Report {
                        load,
                        hottest,
                        ..report.clone()
                    },
                )),
            )
        });
        Estimator::default()
            .observe(self.mesh(), &reports.collect(), &Scorers::default(), now_ms)
            .recent
    }

    pub fn request(&self, goal: Goal) -> PlanRequest {
        PlanRequest {
            goal,
            now_ms: self.world.now_ms,
            wall_ms: self.world.now_ms,
            ..PlanRequest::default()
        }
    }

    pub fn plan(&self, goal: Goal) -> PlanBody {
        self.plan_for(&self.request(goal))
    }

    /// Returns the plan, after all checkers have accepted it.
    pub fn plan_for(&self, request: &PlanRequest) -> PlanBody {
        let loads = self.loads();
        let plan = planner::plan(self.mesh(), &loads, request);
        assert_eq!(
            super::checkers::violations(self.mesh(), &loads, &request.goal, &plan),
            [],
            "{plan:#?}"
        );
        plan
    }

    /// Runs a load plan through apply, which must not skip any move.
    pub fn execute(&mut self, plan: &PlanBody) {
        self.run(CreatePlan {
            purpose: PlanPurpose::Load,
            namespace: None,
            body: plan.clone(),
        });
        let Some(id) = self.mesh().pending_plans().next().map(|plan| plan.id.clone()) else {
            return assert_eq!(plan.moves, []);
        };
        self.run(ApprovePlan {
            id: id.clone(),
            scope: Scope::Admin,
        });
        for _ in 0..3 * plan.moves.len() {
            let moving = self.mesh().moving_shards().next().cloned();
            if let Some(shard) = moving {
                let moving = shard.moving.unwrap();
                self.run(EndMoveStep {
                    id: shard.id,
                    begun: moving.begun,
                    step: moving.step,
                    end: StepEnd::Acknowledged,
                    by: None,
                });
            } else if self.mesh().executing_plans().next().is_some() {
                self.run(AdvancePlan {
                    id: id.clone(),
                    throttle: None,
                    unfit: [].into(),
                });
            }
        }
        for planned in &plan.moves {
            assert_eq!(
                self.mesh().shard(&planned.shard).unwrap().owner.as_ref(),
                Some(&planned.to),
                "{planned:?}"
            );
        }
    }
}
