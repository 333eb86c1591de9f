//! Rebalance plans in the replicated state. The bodies are written by hand, so these tests do not depend on the planner.

mod approval;
mod execution;
pub mod generator;
mod golden;
mod limits;
mod policy;
mod rollback;

use meshkit_statemachine::{
    AdvancePlan, ApprovePlan, Command, CreatePlan, EndMoveStep, Event, MeshState, NodeId, Origin, Outcome, Placement,
    PlanId, Rejection, SetRebalancePolicy, ShapeNamespace, Stamp, StepEnd,
    record::{
        Guardrail, HandOff, Health, LoadUnit, MoveReason, MoveStep, NamespacePolicy, PeerShare, Plan, PlanBody,
        PlanPurpose, PlanState, PlannedMove, RebalancePolicy, RebalancerState, Scope, Shard,
    },
};

use crate::{
    shards::{self, observe, orders, shard_id},
    world::{World, peer_id, register},
};

const CONTROLLER: &str = "system:rebalancer";

/// Returns a mesh of four live peers in which p0 owns all shards of `orders`.
fn lopsided(shards: u32) -> World {
    lopsided_with_copies(shards, &[])
}

fn lopsided_with_copies(shards: u32, copies: &[u8]) -> World {
    lopsided_from(World::new(), shards, copies)
}

fn lopsided_from(mut world: World, shards: u32, copies: &[u8]) -> World {
    for peer in 0..4 {
        world.must(register(peer));
        world.must(observe(&peer_id(peer), Health::Unknown, Health::Alive));
    }
    world.must(shards::create(shards, copies.len() as u32, HandOff::Exclusive));
    world.must(place_on_p0(&world.state.mesh, copies));
    world
}

fn place_on_p0(mesh: &MeshState, copies: &[u8]) -> ShapeNamespace {
    let namespace = mesh.namespace(&orders()).unwrap();
    let placement = Placement {
        owner: Some(peer_id(0)),
        replicas: copies.iter().copied().map(peer_id).collect(),
    };
    ShapeNamespace {
        operation: namespace.operation.clone().unwrap(),
        done: 0,
        placements: vec![placement; namespace.spec.shards as usize],
    }
}

/// Returns a plan that moves each shard to a peer. Every shard has a load of 10.
fn draft(mesh: &MeshState, moves: impl IntoIterator<Item = (u32, u8)>) -> CreatePlan {
    let before = (0..4).map(peer_id).map(|peer| PeerShare {
        load: mesh.owned_count(&peer) * 10,
        share: mesh.shard_count() * 10 / 4,
        shards: mesh.owned_count(&peer) as u32,
        unit: LoadUnit::Load,
        scale: 1,
        peer,
    });
    let moves = moves.into_iter().map(|(index, to)| {
        let shard = mesh.shard(&shard_id(index)).unwrap();
        PlannedMove {
            shard: shard.id.clone(),
            epoch: shard.epoch,
            from: shard.owner.clone().unwrap(),
            to: peer_id(to),
            load: 10,
            reason: MoveReason::Relieve,
        }
    });
    CreatePlan {
        purpose: PlanPurpose::Load,
        namespace: None,
        body: PlanBody::new(before.collect(), moves.collect(), Vec::new()),
    }
}

/// Deals the first shards out to p1, p2 and p3 in turn.
fn spread(count: u32) -> impl Iterator<Item = (u32, u8)> {
    (0..count).zip((1..=3).cycle())
}

fn approve(id: &PlanId) -> ApprovePlan {
    ApprovePlan {
        id: id.clone(),
        scope: Scope::Admin,
    }
}

fn advance(id: &PlanId, throttle: Option<Guardrail>) -> AdvancePlan {
    AdvancePlan {
        id: id.clone(),
        throttle,
        unfit: [].into(),
    }
}

/// Sets the policy of `orders` to the default with one change.
fn set_policy(change: impl FnOnce(&mut RebalancePolicy)) -> SetRebalancePolicy {
    let mut rebalance = RebalancePolicy::default();
    change(&mut rebalance);
    SetRebalancePolicy {
        id: orders(),
        policy: Some(NamespacePolicy::default()),
        rebalance,
    }
}

/// Ends the current step of a shard's move, as the peer that the step waits for.
fn end_step(mesh: &MeshState, shard: &Shard, end: StepEnd) -> EndMoveStep {
    let moving = shard.moving.as_ref().unwrap();
    let peer = match moving.step {
        MoveStep::Preparing => moving.to.clone(),
        MoveStep::Stopping => shard.owner.clone().unwrap(),
    };
    EndMoveStep {
        id: shard.id.clone(),
        begun: moving.begun,
        step: moving.step,
        end,
        by: Some((peer, mesh.token(shard))),
    }
}

impl World {
    fn send_as(&mut self, actor: &str, command: impl Into<Command>) -> Result<Vec<Event>, Rejection> {
        let mut proposal = self.proposal(command.into());
        match actor {
            CONTROLLER => proposal.origin = Origin::system("rebalancer", NodeId(1), self.now_ms),
            _ => proposal.origin.actor = actor.to_owned(),
        }
        match self.propose(proposal).unit.outcome.clone() {
            Outcome::Applied { events, .. } => Ok(events),
            Outcome::Rejected(rejection) => Err(rejection),
            other => panic!("{other:?}"),
        }
    }

    #[track_caller]
    fn must(&mut self, command: impl Into<Command>) -> Vec<Event> {
        self.send_as("alice", command).unwrap()
    }

    #[track_caller]
    fn refusal(&mut self, command: impl Into<Command>) -> Rejection {
        self.send_as("alice", command).unwrap_err()
    }

    /// Runs a command that makes a plan, and returns the plan's id.
    #[track_caller]
    fn create_as(&mut self, actor: &str, command: impl Into<Command>) -> PlanId {
        self.send_as(actor, command).unwrap();
        PlanId::at(self.state.mesh.position())
    }

    fn pending_plan(&mut self, moves: impl IntoIterator<Item = (u32, u8)>) -> PlanId {
        self.create_as("alice", draft(&self.state.mesh, moves))
    }

    fn started_plan(&mut self, moves: impl IntoIterator<Item = (u32, u8)>) -> PlanId {
        let id = self.pending_plan(moves);
        self.must(approve(&id));
        id
    }

    fn head(&self, id: &PlanId) -> &Plan {
        self.state.mesh.plan(id).unwrap()
    }

    fn controller_state(&self) -> RebalancerState {
        self.state.mesh.rebalancer().unwrap().state
    }

    fn clocks(&self) -> Stamp {
        Stamp {
            mesh_time_ms: self.now_ms,
            wall_ms: self.now_ms,
        }
    }

    /// Lets a plan begin its next moves, and returns the number in flight.
    fn begin_next(&mut self, id: &PlanId) -> u32 {
        self.send_as(CONTROLLER, advance(id, None)).unwrap();
        self.head(id).progress().moving
    }

    /// Ends one step of the first move in flight. Returns false if there is none.
    fn end_one_step(&mut self, end: StepEnd) -> bool {
        let mesh = &self.state.mesh;
        let step = mesh.moving_shards().next().map(|shard| end_step(mesh, shard, end));
        step.map(|step| self.must(step)).is_some()
    }

    fn finish_moves(&mut self) {
        while self.end_one_step(StepEnd::Acknowledged) {}
    }

    /// Executes a plan until it has ended.
    fn execute(&mut self, id: &PlanId) {
        for _ in 0..=self.head(id).total {
            self.finish_moves();
            self.begin_next(id);
            if self.head(id).state != PlanState::Executing {
                return;
            }
        }
        panic!("the plan is stuck: {:?}", self.head(id));
    }

    fn owned_counts(&self) -> [u64; 4] {
        [0, 1, 2, 3].map(|peer| self.state.mesh.owned_count(&peer_id(peer)))
    }
}
