//! A leader's loops and a fleet of peers, stepped in simulated time.

use std::{cmp::Reverse, collections::BTreeMap, sync::Arc};

use meshkit_statemachine::{
    ApprovePlan, Command, CreatePlan, EndMoveStep, Event, MeshState, NodeId, ObservePeers, Origin, Outcome, PeerId,
    PlanId, Record, Rejection, SetConfig, SetRebalancePolicy, Stamp, StepEnd,
    load::{ERRORS_PERMILLE, Estimator, LATENCY_P99_US, Scorers, Snapshots},
    plan::{move_backoff::MoveBackoff, reconcile},
    presence::{
        Condition, HOTTEST_MAX, HotShard, RangeLoad, ReplicatedHealth, Report, Reports, ShardCall, ShardFailure, Table,
        Terms,
    },
    rebalance::control::{self, Control, Explanation, Imbalance, Observation},
    record::{
        Findings, GuardrailRule, HandOff, MoveStep, NamespacePolicy, Plan, PlanBody, PlanPurpose, RebalancePolicy,
        RebalancerState, Scope,
    },
};
use statemachine_rules::RANGE_LOADS_INTERVAL_MS;

use super::traffic::Traffic;
use crate::{
    joining,
    shards::{self, orders},
    world::{World, peer_id, register},
};

pub const SECOND: u64 = 1_000;
pub const MINUTE: u64 = 60 * SECOND;
pub const HOUR: u64 = 60 * MINUTE;
/// The values of `rebalance.mode` and `rebalance.newcomers`.
pub const OFF: u64 = 0;
pub const PROPOSE: u64 = 1;
pub const AUTO: u64 = 2;

/// The behaviour of one peer.
#[derive(Debug, Default, Clone)]
pub struct Actor {
    pub condition: Condition,
    pub is_silent: bool,
    pub refuses: bool,
    /// The time that it takes to stop a shard.
    pub drain_ms: u64,
    /// If true, it reports a failed start for each of its shards.
    pub cannot_start: bool,
    pub capacity: u64,
    pub latency_us: u64,
    pub errors_permille: u64,
    /// Reported instead of its shards' load.
    pub claimed_load: Option<u64>,
}

/// A shard that changed its owner.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Switch {
    pub shard: u32,
    pub from: PeerId,
    pub to: PeerId,
    /// The purpose of its plan; none for a drain, a hand-over or a repair.
    pub purpose: Option<PlanPurpose>,
}

/// The soft state that is lost with a leader.
struct Leader {
    table: Table,
    estimator: Estimator,
    avoid: MoveBackoff,
    control: Option<Control>,
    reports: Reports,
    loads: Snapshots,
}

impl Leader {
    fn new(world: &World) -> Self {
        Self {
            table: Table::new(Terms::of(world.state.mesh.settings()), world.now_ms),
            estimator: Estimator::default(),
            avoid: MoveBackoff::default(),
            control: None,
            reports: Reports::new(),
            loads: Snapshots::default(),
        }
    }

    fn remember(&mut self, mesh: &MeshState, now_ms: u64) {
        self.avoid.update_backoffs(mesh, now_ms);
        self.avoid.shards.read_reports(mesh, &self.reports, now_ms);
    }
}

pub struct Simulation {
    pub world: World,
    /// The true load of each shard.
    pub loads: Vec<u64>,
    /// The true load of an elastic namespace, in place of `loads`.
    pub traffic: Option<Traffic>,
    /// Each report of each shard is off by up to this many percent.
    pub noise_percent: u64,
    /// If true, all shards of a report are off by the same factor, so that the errors do not cancel out.
    pub is_noise_correlated: bool,
    pub seed: u64,
    pub tick_ms: u64,
    /// If true, the leader is replaced after every commit, and the commands that it had not proposed yet are lost.
    pub is_leader_fragile: bool,
    pub switches: Vec<Switch>,
    pub states: Vec<RebalancerState>,
    /// The controller's committed commands.
    pub commands: Vec<Command>,
    pub actors: BTreeMap<PeerId, Actor>,
    leader: Leader,
    pub scorers: Scorers,
}

impl Simulation {
    /// Places a namespace of equal shards. The peers send their first heartbeat with the first tick.
    pub fn placed(peers: u8, shards: u32) -> Self {
        Self::of(shards::world(peers, shards, 0, HandOff::Exclusive), peers, shards)
    }

    /// Returns a service that no peer has joined yet.
    pub fn service(shards: u32) -> Self {
        Self::of(joining::shop(shards, 0), 0, shards)
    }

    pub fn of(world: World, peers: u8, shards: u32) -> Self {
        Self {
            leader: Leader::new(&world),
            world,
            loads: vec![1_000; shards as usize],
            traffic: None,
            noise_percent: 0,
            is_noise_correlated: false,
            seed: 1,
            tick_ms: SECOND,
            is_leader_fragile: false,
            switches: Vec::new(),
            states: Vec::new(),
            commands: Vec::new(),
            actors: (0..peers).map(|peer| (peer_id(peer), Self::healthy())).collect(),
            scorers: Scorers::default(),
        }
    }

    /// Returns a balanced fleet that has run for a minute.
    pub fn new(peers: u8, shards: u32, settings: &[(&str, u64)]) -> Self {
        let mut simulation = Self::placed(peers, shards);
        for (name, value) in settings {
            simulation.set(name, *value);
        }
        simulation.run(MINUTE);
        simulation
    }

    fn healthy() -> Actor {
        Actor {
            capacity: 1_000_000,
            latency_us: 10_000,
            ..Actor::default()
        }
    }

    pub fn mesh(&self) -> &MeshState {
        &self.world.state.mesh
    }

    pub fn peer(&mut self, peer: u8) -> &mut Actor {
        self.actors.get_mut(&peer_id(peer)).unwrap()
    }

    pub fn join(&mut self, peer: u8) {
        self.operate(register(peer));
        self.actors.insert(peer_id(peer), Self::healthy());
    }

    /// Starts a process that joins the service by itself, and reports no load.
    pub fn start(&mut self, peer: u8, process: u8) {
        self.operate(joining::join(peer, process));
        self.actors.insert(peer_id(peer), Actor::default());
    }

    pub fn start_in(&mut self, service: &str, peer: u8) {
        self.operate(joining::join_service(peer, service));
        self.actors.insert(peer_id(peer), Actor::default());
    }

    pub fn set(&mut self, name: &str, value: u64) {
        self.operate(SetConfig {
            set: [(name.to_owned(), value)].into(),
            reset: Vec::new(),
        });
    }

    pub fn set_policy(&mut self, rebalance: RebalancePolicy) {
        self.operate(SetRebalancePolicy {
            id: orders(),
            policy: Some(NamespacePolicy::default()),
            rebalance,
        });
    }

    /// Multiplies the load of a peer's first shards by `percent` / 100.
    pub fn heat(&mut self, peer: u8, shards: usize, percent: u64) {
        for id in self.world.state.mesh.owned_by(&peer_id(peer)).take(shards) {
            let load = &mut self.loads[id.index as usize];
            *load = *load * percent / 100;
        }
    }

    pub fn owned(&self, peer: u8) -> u64 {
        self.mesh().owned_count(&peer_id(peer))
    }

    /// Returns a peer's true load in percent of the mean.
    pub fn percent(&self, peer: u8) -> u64 {
        let load: u64 = self
            .mesh()
            .owned_by(&peer_id(peer))
            .map(|id| self.loads[id.index as usize])
            .sum();
        load * 100 * self.actors.len() as u64 / self.loads.iter().sum::<u64>()
    }

    pub fn percents(&self) -> Vec<u64> {
        (0..self.actors.len() as u8).map(|peer| self.percent(peer)).collect()
    }

    pub fn state(&self) -> RebalancerState {
        self.mesh().rebalancer().map(|record| record.state).unwrap_or_default()
    }

    pub fn findings(&self) -> Findings {
        self.mesh()
            .rebalancer()
            .map(|record| record.findings.clone())
            .unwrap_or_default()
    }

    /// Returns the distinct rules in the controller's record.
    pub fn rules(&self) -> Vec<GuardrailRule> {
        let mut rules = Vec::from_iter(self.findings().guardrails.iter().map(|guardrail| guardrail.rule));
        rules.dedup();
        rules
    }

    pub fn plans(&self) -> usize {
        self.mesh().plans().count()
    }

    /// Returns the newest plan.
    pub fn plan(&self) -> Plan {
        self.mesh().plans().last().expect("a plan").clone()
    }

    pub fn throttle(&self) -> Option<GuardrailRule> {
        self.plan().throttled.map(|guardrail| guardrail.rule)
    }

    pub fn approve(&mut self) -> PlanId {
        let id = self.plan().id;
        self.operate(ApprovePlan {
            id: id.clone(),
            scope: Scope::Operate,
        });
        id
    }

    pub fn draft(&mut self) -> Result<PlanBody, Rejection> {
        self.observe(|_, seen| control::draft(seen, None))
    }

    /// Makes a plan by hand and starts it.
    pub fn start_plan(&mut self) -> PlanBody {
        let body = self.draft().unwrap();
        self.operate(CreatePlan {
            purpose: PlanPurpose::Load,
            namespace: None,
            body: body.clone(),
        });
        self.approve();
        body
    }

    pub fn explain(&mut self, peer: Option<u8>) -> Explanation {
        self.observe(|control, seen| control.clone().explain(seen, peer.map(peer_id).as_ref()))
    }

    pub fn imbalance(&mut self) -> Imbalance {
        self.observe(|control, seen| control.imbalance(seen))
    }

    /// Replaces the leader. The new one takes its first step before it has heard a peer, and has to write nothing.
    pub fn elect(&mut self) {
        self.leader = Leader::new(&self.world);
        assert_eq!(self.observe(Control::step), []);
    }

    pub fn run(&mut self, length_ms: u64) {
        for _ in 0..length_ms / self.tick_ms {
            self.tick();
        }
    }

    /// Runs until a condition holds, and returns the time that this took.
    #[track_caller]
    pub fn until(&mut self, limit_ms: u64, condition: impl Fn(&Self) -> bool) -> u64 {
        let began_ms = self.world.now_ms;
        while !condition(self) {
            assert!(
                self.world.now_ms - began_ms < limit_ms,
                "timed out: {:?} {:?}",
                self.traffic.is_none().then(|| self.percents()),
                self.mesh().rebalancer()
            );
            self.tick();
        }
        self.world.now_ms - began_ms
    }

    #[track_caller]
    pub fn until_state(&mut self, limit_ms: u64, state: RebalancerState) -> u64 {
        self.until(limit_ms, |simulation| simulation.state() == state)
    }

    /// Every move takes one step, every peer reports, and each of the leader's loops runs once.
    pub fn tick(&mut self) {
        self.world.now_ms += self.tick_ms;
        self.acknowledge();
        self.beat();
        for command in self.observe(Control::step) {
            self.commands.push(command.clone());
            self.commit(command).unwrap();
            if self.is_leader_fragile {
                return self.elect();
            }
        }
        self.reconcile();
    }

    /// Runs the reconciler once.
    pub fn reconcile(&mut self) {
        let (mesh, leader) = (&self.world.state.mesh, &mut self.leader);
        leader.remember(mesh, self.world.now_ms);
        let round = reconcile::round(mesh, self.world.now_ms, &leader.avoid, &leader.loads.smoothed);
        let begin = round.move_commands(mesh, usize::MAX).into_iter().map(Command::from);
        for command in round.end.into_iter().map(Command::from).chain(begin) {
            self.commit(command).unwrap();
        }
    }

    /// Applies an operator's command.
    #[track_caller]
    pub fn operate(&mut self, command: impl Into<Command>) {
        let recorded = self.world.run(command.into()).unwrap();
        self.record(&recorded.unit.outcome).unwrap();
    }

    /// Applies a command of one of the leader's loops.
    pub fn commit(&mut self, command: Command) -> Result<(), Rejection> {
        let mut proposal = self.world.proposal(command);
        proposal.origin = Origin::system("rebalancer", NodeId(1), self.world.now_ms);
        let recorded = self.world.propose(proposal);
        self.record(&recorded.unit.outcome)
    }

    fn record(&mut self, outcome: &Outcome) -> Result<(), Rejection> {
        let (changes, events) = match outcome {
            Outcome::Applied { changes, events } => (changes, events),
            Outcome::Rejected(rejection) => return Err(rejection.clone()),
            other => panic!("{other:?}"),
        };
        let purpose = changes.iter().find_map(|change| match &change.after {
            Some(Record::Plan(plan)) => Some(plan.purpose),
            _ => None,
        });
        for event in events.iter().cloned() {
            match event {
                Event::ShardMoved {
                    shard,
                    from: Some(from),
                    to,
                    ..
                } => self.switches.push(Switch {
                    shard: shard.index,
                    from,
                    to,
                    purpose,
                }),
                Event::RebalancerChanged(state) if state != self.states.last().copied().unwrap_or_default() => {
                    self.states.push(state)
                }
                _ => {}
            }
        }
        Ok(())
    }

    fn observe<T>(&mut self, work: impl FnOnce(&mut Control, &Observation<'_>) -> T) -> T {
        let (mesh, now_ms, leader) = (&self.world.state.mesh, self.world.now_ms, &mut self.leader);
        leader.loads = leader.estimator.observe(mesh, &leader.reports, &self.scorers, now_ms);
        leader.remember(mesh, now_ms);
        let seen = Observation {
            mesh,
            reports: &leader.reports,
            recent: &leader.loads.recent,
            smoothed: &leader.loads.smoothed,
            scorers: &self.scorers,
            backoff: &leader.avoid,
            now: Stamp {
                mesh_time_ms: now_ms,
                wall_ms: now_ms,
            },
        };
        work(leader.control.get_or_insert_with(|| Control::resume(&seen)), &seen)
    }

    /// Every move takes one step.
    pub fn acknowledge(&mut self) {
        let steps = self.mesh().moving_shards().filter_map(|shard| {
            let moving = shard.moving.as_ref()?;
            let is_preparing = moving.step == MoveStep::Preparing;
            let peer = if is_preparing {
                &moving.to
            } else {
                shard.owner.as_ref()?
            };
            let waited_ms = (self.world.now_ms + NamespacePolicy::default().step_ms).saturating_sub(moving.deadline_ms);
            let actor = Some(&self.actors[peer])
                .filter(|actor| !actor.is_silent && (is_preparing || waited_ms >= actor.drain_ms))?;
            Some(EndMoveStep {
                id: shard.id.clone(),
                begun: moving.begun,
                step: moving.step,
                end: if is_preparing && actor.refuses {
                    StepEnd::Cancelled
                } else {
                    StepEnd::Acknowledged
                },
                by: Some((peer.clone(), self.mesh().token(shard))),
            })
        });
        for step in steps.collect::<Vec<_>>() {
            self.operate(step);
            if self.is_leader_fragile {
                self.elect();
            }
        }
    }

    fn beat(&mut self) {
        let now_ms = self.world.now_ms;
        for (id, actor) in self.actors.clone().into_iter().filter(|(_, actor)| !actor.is_silent) {
            let (report, known) = (
                self.report(&id, &actor),
                ReplicatedHealth::of(self.mesh().peer(&id).unwrap()),
            );
            self.leader.table.record_heartbeat(&id, known, now_ms, report);
            let heard = Arc::new(self.leader.table.state_of(&id).unwrap().clone());
            self.leader.reports.insert(id, heard);
        }
        let known = ReplicatedHealth::all(&self.world.state.mesh);
        let seen = self.leader.table.evaluate(now_ms, known).transitions;
        if !seen.is_empty() {
            self.commit(ObservePeers { seen }.into()).unwrap();
        }
    }

    fn report(&mut self, peer: &PeerId, actor: &Actor) -> Report {
        let mesh = &self.world.state.mesh;
        let mut noise = || 100 - self.noise_percent + random(&mut self.seed, 2 * self.noise_percent + 1);
        if let Some(traffic) = &mut self.traffic {
            let entries = traffic.entries(mesh, peer, noise);
            let is_due = self.world.now_ms % RANGE_LOADS_INTERVAL_MS < self.tick_ms;
            return Report {
                condition: actor.condition,
                capacity: actor.capacity,
                load: entries.iter().map(|entry| entry.load).sum(),
                seen_revision: mesh.position().revision,
                range_loads: RangeLoad::keep_valid(entries.into_iter().filter(|_| is_due), mesh, peer),
                ..Report::default()
            };
        }
        let common = self.is_noise_correlated.then(&mut noise);
        let shards = mesh.owned_by(peer).map(|id| {
            (
                self.loads[id.index as usize] * common.unwrap_or_else(&mut noise) / 100,
                id,
            )
        });
        let mut shards: Vec<_> = shards.collect();
        shards.sort_by_key(|(load, _)| Reverse(*load));
        let hottest = shards.iter().take(HOTTEST_MAX).filter(|_| actor.claimed_load.is_none());
        let failures = mesh
            .owned_by(peer)
            .filter(|_| actor.cannot_start)
            .map(|id| ShardFailure {
                id: id.clone(),
                call: ShardCall::Start,
                error: "no disk".to_owned(),
            });
        Report {
            failures: failures.collect(),
            condition: actor.condition,
            capacity: actor.capacity,
            load: actor
                .claimed_load
                .unwrap_or_else(|| shards.iter().map(|(load, _)| load).sum()),
            telemetry: [
                (LATENCY_P99_US.to_owned(), actor.latency_us),
                (ERRORS_PERMILLE.to_owned(), actor.errors_permille),
            ]
            .into(),
            seen_revision: mesh.position().revision,
            hottest: hottest.map(|&(load, id)| HotShard { id: id.clone(), load }).collect(),
            ..Report::default()
        }
    }
}

/// Returns a pseudo-random number below `bound`.
pub fn random(seed: &mut u64, bound: u64) -> u64 {
    *seed = seed
        .wrapping_mul(6_364_136_223_846_793_005)
        .wrapping_add(1_442_695_040_888_963_407);
    (*seed >> 33) % bound
}
