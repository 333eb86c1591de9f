//! The operator and the peers of the scenario. They use the SDK, and share one host so that ownership is checked on one
//! clock.
//!
//! The script's waits have no deadline of their own: the scenario ends a run that makes no more steps.

use std::{
    error::Error,
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use api_client::{Client, peer::ShardKey};
use fleet::{
    load::Traffic,
    ownership::{Observations, OwnershipChecker},
    peer::SimulatedPeer,
};
use node::LoadPattern;
use parking_lot::Mutex;
use proto::v1;
use statemachine::{
    FEATURE_LEVEL, MeshState, PlanId,
    record::{Health, Plan, PlanPurpose, PlanState, RebalancerState},
};

use super::{IDLE_MAX, Options};
use crate::{
    scenarios::cluster::{World, topology::SDK_HOST},
    world::{
        findings::Findings,
        history::Record,
        layout::{Region::East, peer_uri},
        machine::Instruments,
    },
};

/// The number of peers. The first is hot, and the last joins late.
const PEERS: u16 = 5;
const NAMESPACE: &str = "demo";
/// Interval between polls of the state, and of the shards that peers serve.
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// The longest time that a shard may be unserved. Leases can lapse while leaders fail in quick succession.
const UNSERVED_MAX: Duration = Duration::from_secs(30);
/// Short timers, so that most of the simulated time is spent on failovers.
const SETTINGS: [(&str, &str); 4] = [
    ("rebalance.hold", "30s"),
    ("rebalance.rest", "10s"),
    ("rebalance.incident_rest", "0s"),
    ("rebalance.ramp", "0s"),
];

type Result<T = ()> = std::result::Result<T, Box<dyn Error + Send + Sync>>;

/// The script's progress, which the scenario reads from outside the simulation.
#[derive(Debug, Default, Clone)]
pub(super) struct ScriptResult {
    /// Set when the script has ended.
    pub end: Option<std::result::Result<(), String>>,
    /// The ownership checker's observations.
    pub serving: Observations,
    last_wait: &'static str,
}

impl ScriptResult {
    /// Checks that the script reached its end, and that no node stopped by itself.
    pub fn completion(&self, record: &Record) -> Findings {
        let mut findings = Findings::default();
        findings.check(self.end == Some(Ok(())), || match &self.end {
            Some(Err(error)) => format!("the script failed: {error}"),
            Some(Ok(())) | None => format!("the script is stuck; its last wait was for {}", self.last_wait),
        });
        for stopped in &record.stopped {
            findings.check(false, || stopped.describe());
        }
        findings
    }
}

pub(super) struct Script {
    options: Options,
    machines: Vec<Arc<Mutex<Instruments>>>,
    operator: Client,
    peers: Vec<SimulatedPeer>,
    checker: Arc<OwnershipChecker>,
    result: Arc<Mutex<ScriptResult>>,
}

impl Script {
    /// Plays the script, and then keeps the peers running.
    pub async fn run(mut self) {
        tokio::spawn(check_ownership(Arc::clone(&self.checker), Arc::clone(&self.result)));
        let end = self.play().await.map_err(|error| error.to_string());
        self.result.lock().serving = self.checker.observations();
        self.result.lock().end = Some(end);
        std::future::pending().await
    }

    pub fn new(options: Options, world: &mut World, result: Arc<Mutex<ScriptResult>>) -> crate::world::Result<Self> {
        let machines = world
            .machines
            .iter()
            .map(|machine| Arc::clone(&machine.instruments))
            .collect();
        let runtime = world.clients.enter(tokio::runtime::Handle::current);
        let _entered = runtime.enter();
        let checker = Arc::new(OwnershipChecker::new((0..options.shards).map(key), UNSERVED_MAX));
        let ids = (1..=PEERS).map(|number| peer_id(number).into()).collect();
        let traffic = Arc::new(Traffic::new(Some(LoadPattern::HotPeer), ids, options.shards));
        let mut peers = Vec::new();
        for number in 1..=PEERS {
            let client = world
                .client_builder(SDK_HOST, peer_uri(&peer_id(number)), East)?
                .build()?;
            peers.push(SimulatedPeer::new(
                &peer_id(number),
                client,
                Arc::clone(&checker),
                Arc::clone(&traffic),
            ));
        }
        let operator = world
            .client_builder(SDK_HOST, SDK_HOST.uri(), East)?
            .timeout(IDLE_MAX)
            .attempt_timeout(Duration::from_secs(1))
            .build()?;
        Ok(Self {
            options,
            machines,
            operator,
            peers,
            checker,
            result,
        })
    }

    async fn play(&mut self) -> Result {
        self.set_up().await?;
        let relief = self.relieve_hot_peer().await?;
        let is_steady = |mesh: &MeshState| {
            mesh.rebalancer()
                .is_some_and(|record| record.state == RebalancerState::Steady)
        };
        self.wait_until("the rebalancer to be steady", is_steady).await;
        // A rollback makes the first peer hot again, and a second proposal would compete with the script.
        self.configure(&[("rebalance.mode", "off")]).await?;
        self.fail_rollback(&relief).await?;
        self.cancel_rollback(&relief).await?;
        self.fill_newcomer().await?;
        self.wait_served().await;
        Ok(())
    }

    async fn set_up(&mut self) -> Result {
        let is_initialised = |handle: &raft::Handle| handle.view().state().mesh.feature_level() == FEATURE_LEVEL;
        self.wait_until("all nodes to be initialised", |_| {
            self.handles().filter(is_initialised).count() == self.machines.len()
        })
        .await;
        self.configure(&SETTINGS).await?;
        for number in 1..PEERS {
            self.join(number).await?;
        }
        self.wait_until("all peers to be alive", |mesh| {
            mesh.peers_after(None).all(|peer| peer.health == Health::Alive)
        })
        .await;
        let policy = v1::namespace::Policy {
            moves_max: Some(self.options.moves_max()),
            ..Default::default()
        };
        let request = v1::CreateNamespaceRequest {
            id: NAMESPACE.to_owned(),
            shards: self.options.shards,
            policy: Some(policy),
            ..Default::default()
        };
        self.operator.create_namespace(request).await?;
        self.wait_served().await;
        self.checker.require_all_served();
        Ok(())
    }

    /// Approves the controller's proposal for the hot peer, and pauses it once.
    async fn relieve_hot_peer(&self) -> Result<PlanId> {
        let proposal = |mesh: &MeshState| Some(mesh.pending_plans().next()?.id.clone());
        let id = self.poll_state("a proposal", proposal).await;
        let pause = async {
            self.wait_for_plan(&id, "the first move", |plan| plan.execution.cursor > 0)
                .await;
            let request = v1::PauseRebalancePlanRequest {
                id: id.to_string(),
                ..Default::default()
            };
            ignore_if_ended(self.operator.pause_rebalance_plan(request).await)?;
            self.wait_for_plan(&id, "the paused plan's moves", |plan| plan.execution.running.is_empty())
                .await;
            let request = v1::ResumeRebalancePlanRequest {
                id: id.to_string(),
                ..Default::default()
            };
            ignore_if_ended(self.operator.resume_rebalance_plan(request).await)
        };
        tokio::try_join!(self.execute(&id, &[PlanState::Completed]), pause)?;
        Ok(id)
    }

    /// Runs a rollback whose targets refuse every shard.
    async fn fail_rollback(&self, relief: &PlanId) -> Result {
        let refuse = |on| {
            self.peers
                .iter()
                .for_each(|peer| peer.behaviour.fails_prepare.store(on, Ordering::Relaxed))
        };
        refuse(true);
        let id = self.roll_back(relief).await?;
        self.execute(&id, &[PlanState::Failed]).await?;
        refuse(false);
        Ok(())
    }

    /// Runs a rollback, and cancels it once a move has begun.
    async fn cancel_rollback(&self, relief: &PlanId) -> Result {
        let id = self.roll_back(relief).await?;
        let cancel = async {
            self.wait_for_plan(&id, "the rollback's first move", |plan| plan.execution.cursor > 0)
                .await;
            let request = v1::CancelRebalancePlanRequest {
                id: id.to_string(),
                ..Default::default()
            };
            ignore_if_ended(self.operator.cancel_rebalance_plan(request).await)
        };
        tokio::try_join!(self.execute(&id, &[PlanState::Cancelled, PlanState::Completed]), cancel)?;
        Ok(())
    }

    async fn fill_newcomer(&mut self) -> Result {
        self.join(PEERS).await?;
        let is_filled = |mesh: &MeshState| {
            mesh.plans()
                .any(|plan| plan.purpose == PlanPurpose::Newcomers && plan.state == PlanState::Completed)
                && mesh.executing_plans().next().is_none()
                && mesh
                    .rebalancer()
                    .is_some_and(|record| record.findings.newcomers.is_empty())
        };
        self.wait_until("the newcomer to be filled", is_filled).await;
        Ok(())
    }

    /// Approves a plan, and waits until it has ended in one of the expected states.
    async fn execute(&self, id: &PlanId, expected: &[PlanState]) -> Result {
        let request = v1::ApproveRebalancePlanRequest {
            id: id.to_string(),
            ..Default::default()
        };
        self.operator.approve_rebalance_plan(request).await?;
        let has_ended = |plan: &Plan| plan.state.has_ended() && plan.execution.running.is_empty();
        let plan = self.wait_for_plan(id, "the end of a plan", has_ended).await;
        if !expected.contains(&plan.state) {
            return Err(format!("{id} ended as {:?}, expected {expected:?}", plan.end).into());
        }
        Ok(())
    }

    async fn roll_back(&self, id: &PlanId) -> Result<PlanId> {
        let request = v1::RollbackRebalancePlanRequest {
            id: id.to_string(),
            ..Default::default()
        };
        Ok(PlanId::new(
            self.operator
                .rollback_rebalance_plan(request)
                .await?
                .message
                .id
                .as_str(),
        )?)
    }

    async fn join(&mut self, number: u16) -> Result {
        let request = v1::RegisterPeerRequest {
            id: peer_id(number),
            endpoints: vec!["peer:443".to_owned()],
            ..Default::default()
        };
        self.operator.register_peer(request).await?;
        self.peers[usize::from(number - 1)].start();
        Ok(())
    }

    async fn configure(&self, settings: &[(&str, &str)]) -> Result {
        let settings = settings
            .iter()
            .map(|(name, value)| ((*name).to_owned(), (*value).into()));
        let request = v1::PatchConfigRequest {
            settings: settings.collect(),
            ..Default::default()
        };
        self.operator.patch_config(request).await?;
        Ok(())
    }

    async fn wait_served(&self) {
        let is_served = |mesh: &MeshState| {
            let owners = mesh
                .shards_after(None)
                .filter_map(|shard| Some((key(shard.id.index), Arc::from(shard.owner.as_ref()?.as_str()))));
            let serving = self.checker.serving();
            serving.len() == self.options.shards as usize && owners.eq(serving)
        };
        self.wait_until("every shard to be served by its owner", is_served)
            .await;
    }

    async fn wait_for_plan(&self, id: &PlanId, label: &'static str, holds: impl Fn(&Plan) -> bool) -> Plan {
        self.poll_state(label, |mesh| mesh.plan(id).filter(|plan| holds(plan)).cloned())
            .await
    }

    async fn wait_until(&self, label: &'static str, holds: impl Fn(&MeshState) -> bool) {
        self.poll_state(label, |mesh| holds(mesh).then_some(())).await;
    }

    /// Polls the newest state that any node has applied.
    async fn poll_state<T>(&self, label: &'static str, find: impl Fn(&MeshState) -> Option<T>) -> T {
        self.result.lock().last_wait = label;
        loop {
            let newest = self
                .handles()
                .map(|handle| handle.view())
                .max_by_key(|view| view.applied_index());
            if let Some(found) = newest.and_then(|view| find(&view.state().mesh)) {
                return found;
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    fn handles(&self) -> impl Iterator<Item = raft::Handle> {
        self.machines.iter().filter_map(|machine| machine.lock().handle.clone())
    }
}

async fn check_ownership(checker: Arc<OwnershipChecker>, result: Arc<Mutex<ScriptResult>>) {
    loop {
        checker.check();
        result.lock().serving = checker.observations();
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

fn peer_id(number: u16) -> String {
    format!("peer-{number}")
}

fn key(shard: u32) -> ShardKey {
    ShardKey {
        namespace: NAMESPACE.into(),
        shard,
    }
}

/// Accepts that a plan ended before a request reached one of its short-lived leaders.
fn ignore_if_ended<T>(response: api_client::Result<T>) -> Result {
    match response {
        Err(error) if error.code() != "plan_transition" => Err(error.into()),
        Ok(_) | Err(_) => Ok(()),
    }
}
