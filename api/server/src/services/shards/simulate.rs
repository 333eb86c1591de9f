//! Simulates the moves that a change would cause, and checks them against guardrails and limits. A node computes this
//! on its own view, off the write path, and changes nothing. Only the leader knows the peers' load.

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::RangeInclusive,
};

use proto::{
    codes::Code,
    v1::{self, simulate_shards_response::Guardrail},
};
use statemachine::{
    MeshState, NamespaceId, PeerId,
    load::Loads,
    percent,
    plan::{drain_peers, simulate},
    record::{HandOff, Namespace, ShardId},
};
use tokio::sync::OwnedSemaphorePermit;
use tonic::Response;

use super::{namespace_id, selected_namespaces, truncate_changes};
use crate::{
    Error,
    auth::rights::Reach,
    call::Call,
    limits::permits::QuotaPermit,
    read::history::ReadCancellation,
    services::{
        Api, ServiceRequest, duration_ms,
        namespaces::{check_ceiling, deadline_error, require_namespace, strategy},
    },
    wire::convert,
};

/// Default duration of a move.
const MOVE_TIME_MS: u64 = 2_000;
/// Allowed range for the duration of a move: from a millisecond to a day, the longest step timeout.
const MOVE_TIMES_MS: RangeInclusive<u64> = 1..=86_400_000;
/// Maximum number of peers and zones in one scenario.
const NAMED_MAX: usize = 10_000;

/// A validated simulation request.
struct SimulationRequest {
    namespace: Option<NamespaceId>,
    scenario: simulate::Scenario,
    moved_permille_max: Option<u32>,
    move_time_ms: u64,
}

impl SimulationRequest {
    fn of(message: v1::SimulateShardsRequest) -> Result<Self, Error> {
        if message.nodes.len() + message.without.len() + message.without_zones.len() > NAMED_MAX {
            let why = format!("a simulation names at most {NAMED_MAX} peers and zones");
            return Err(Error::invalid("nodes", why));
        }
        let peer = |field: &str, id: &str| PeerId::new(id).map_err(|error| Error::invalid(field, error.to_string()));
        let nodes = message.nodes.into_iter().map(|node| {
            Ok(simulate::Node {
                id: peer("nodes", &node.id)?,
                weight: node.weight,
                region: node.region,
                zone: node.zone,
            })
        });
        let nodes = nodes.collect::<Result<Vec<_>, Error>>()?;
        let without = message.without.iter().map(|id| peer("without", id));
        let move_time_ms = duration_ms("moveTime", message.move_time)?.unwrap_or(MOVE_TIME_MS);
        if !MOVE_TIMES_MS.contains(&move_time_ms) {
            let [min, max] = [*MOVE_TIMES_MS.start(), *MOVE_TIMES_MS.end()].map(api_input::duration::humanize_ms);
            let why = format!("must be between {min} and {max}");
            return Err(Error::invalid("moveTime", why));
        }
        check_ceiling(message.moved_permille_max)?;
        Ok(Self {
            namespace: match message.namespace.as_str() {
                "" => None,
                given => Some(namespace_id("namespace", given)?),
            },
            scenario: simulate::Scenario {
                without: without.collect::<Result<_, _>>()?,
                nodes,
                without_zones: message.without_zones,
                strategy: strategy(message.strategy)?,
                replicas: message.replicas,
                region: message.region,
                peers: message.selector,
            },
            moved_permille_max: message.moved_permille_max,
            move_time_ms,
        })
    }
}

/// Result of a scenario, summed over its namespaces.
#[derive(Default)]
struct ScenarioResult {
    changes: Vec<v1::ShardChange>,
    loads: BTreeMap<PeerId, v1::ShardLoad>,
    shards: u32,
    unavoidable: u32,
    copied: u32,
    unowned: u32,
    held: u32,
    /// The namespace with the most unowned shards, and their number.
    most_unowned: Option<(u32, NamespaceId)>,
    /// The namespace closest to its limit of moved shards, with its share and that limit.
    closest_to_limit: Option<(u32, u32, NamespaceId)>,
    /// The highest number of rounds that any namespace needs.
    rounds: u64,
    /// The number of moves that each peer takes part in.
    peers: BTreeMap<PeerId, u64>,
    /// The maximum duration of one move, in ms.
    move_ms_max: u64,
}

/// Permit for one simulation, within the node's limit and the caller's quota.
struct SimulationPermit {
    _share: QuotaPermit<String>,
    _permit: OwnedSemaphorePermit,
}

impl Api {
    /// Runs a CPU-heavy computation once a permit is available.
    ///
    /// # Errors
    /// The computation's own error, `rate_limited` if the caller's quota is exhausted, or `deadline_exceeded` if
    /// computing or queueing takes too long.
    pub(in crate::services) async fn run_computation<T: Send + 'static>(
        &self,
        call: &Call,
        work: impl FnOnce(&ReadCancellation) -> Result<T, Error> + Send + 'static,
    ) -> Result<T, Error> {
        let permit = self.acquire_simulation_permit(call).await?;
        let work = move |cancellation: &ReadCancellation| {
            // Released when the computation ends, even if the caller has stopped waiting.
            let _place = permit;
            work(cancellation)
        };
        let result = self.core.history.read(&call.request_id, call.deadline, work).await;
        result.map_err(|error| match error.code() {
            Code::DeadlineExceeded => deadline_error(),
            _ => error,
        })
    }

    /// Waits for a permit for a CPU-heavy computation.
    async fn acquire_simulation_permit(&self, call: &Call) -> Result<SimulationPermit, Error> {
        let share =
            self.simulation_quota
                .take_for_principal(&call.principal.subject, "simulations and reshapings", 1_000)?;
        let permit = std::sync::Arc::clone(&self.simulations).acquire_owned();
        match tokio::time::timeout_at(call.deadline, permit).await {
            Ok(Ok(permit)) => Ok(SimulationPermit {
                _share: share,
                _permit: permit,
            }),
            Ok(Err(_)) | Err(_) => Err(deadline_error()),
        }
    }

    pub(super) async fn handle_simulation(
        &self,
        rpc: ServiceRequest<v1::SimulateShardsRequest>,
    ) -> Result<Response<v1::SimulateShardsResponse>, Error> {
        let ServiceRequest { call, headers, message } = rpc;
        // Parses first, so that a large message is not held while waiting.
        let request = SimulationRequest::of(message)?;
        let view = self.read_view(&headers, &call).await?;
        let revision = view.position().revision;
        let loads = self.core.rebalancer.loads().smoothed;
        let reach = call.reach();
        let play = move |cancellation: &ReadCancellation| {
            run_scenario(&view.state().mesh, &reach, &loads, &request, cancellation)
        };
        let response = v1::SimulateShardsResponse {
            revision: revision.0,
            ..self.run_computation(&call, play).await?
        };
        Ok(self.respond_at(revision, response))
    }
}

fn run_scenario(
    mesh: &MeshState,
    reach: &Reach,
    loads: &Loads,
    request: &SimulationRequest,
    cancellation: &ReadCancellation,
) -> Result<v1::SimulateShardsResponse, Error> {
    if let Some(id) = &request.namespace {
        require_namespace(mesh, id)?;
    }
    let mut result = ScenarioResult::default();
    let mut stage = simulate::Simulator::new(mesh, &request.scenario, loads)?;
    for id in selected_namespaces(mesh, reach, request.namespace.as_ref()) {
        let namespace = require_namespace(mesh, &id)?;
        let simulation = stage
            .simulate(mesh, namespace, &|| !cancellation.is_cancelled())?
            .ok_or_else(deadline_error)?;
        result.add(mesh, namespace, &simulation, request.moved_permille_max);
    }
    // A simulation also lists the peers that hold none of the namespaces' shards.
    result.loads.retain(|id, load| {
        let held = load.owned_before + load.owned_after + load.replicas_before + load.replicas_after;
        held > 0 || reach.has_peer_id(mesh, id)
    });
    Ok(result.into_response(mesh, request))
}

impl ScenarioResult {
    fn add(
        &mut self,
        mesh: &MeshState,
        namespace: &Namespace,
        simulation: &simulate::Simulation,
        ceiling: Option<u32>,
    ) {
        let (id, policy) = (&namespace.id, &namespace.spec.policy);
        let to_u32 = |number: u64| u32::try_from(number).unwrap_or(u32::MAX);
        self.shards += simulation.shards;
        self.unavoidable += to_u32(simulation.unavoidable());
        self.copied += to_u32(simulation.copied);
        self.unowned += to_u32(simulation.unowned);
        self.held += to_u32(simulation.held);
        if simulation.unowned > 0
            && self
                .most_unowned
                .as_ref()
                .is_none_or(|(max, _)| u64::from(*max) < simulation.unowned)
        {
            self.most_unowned = Some((to_u32(simulation.unowned), id.clone()));
        }
        let (share, limit) = (
            to_u32(simulation.avoidable_permille()),
            ceiling.unwrap_or(policy.moved_permille_max),
        );
        let nearer = |(other, max, _): &(u32, u32, NamespaceId)| {
            i64::from(*max) - i64::from(*other) > i64::from(limit) - i64::from(share)
        };
        if self.closest_to_limit.as_ref().is_none_or(nearer) {
            self.closest_to_limit = Some((share, limit, id.clone()));
        }
        let moves = simulation.moved.len() as u64;
        self.rounds = self.rounds.max(moves.div_ceil(u64::from(policy.moves_max.max(1))));
        if moves > 0 {
            let steps = match policy.hand_off {
                HandOff::Exclusive => 2,
                HandOff::Overlap => 1,
            };
            self.move_ms_max = self.move_ms_max.max(policy.step_ms.saturating_mul(steps));
        }
        for moved in &simulation.moved {
            for peer in moved.from.iter().chain(&moved.to) {
                *self.peers.entry(peer.clone()).or_default() += 1;
            }
            let name = |owner: &Option<PeerId>| owner.as_ref().map(ToString::to_string).unwrap_or_default();
            let shard = ShardId {
                namespace: id.clone(),
                index: moved.shard,
            };
            let epoch = mesh.shard(&shard).map_or(0, |shard| shard.epoch);
            self.changes.push(v1::ShardChange {
                namespace: id.to_string(),
                shard: moved.shard,
                owner_before: name(&moved.from),
                owner_after: name(&moved.to),
                epoch_before: epoch,
                epoch_after: epoch.saturating_add(1),
                unavoidable: moved.unavoidable,
            });
        }
        for (peer, (before, after)) in &simulation.loads {
            let load = self.loads.entry(peer.clone()).or_insert_with(|| v1::ShardLoad {
                peer: peer.to_string(),
                ..v1::ShardLoad::default()
            });
            load.owned_before += to_u32(before.owned);
            load.owned_after += to_u32(after.owned);
            load.replicas_before += to_u32(before.copies);
            load.replicas_after += to_u32(after.copies);
        }
    }

    fn into_response(self, mesh: &MeshState, request: &SimulationRequest) -> v1::SimulateShardsResponse {
        let moved = u32::try_from(self.changes.len()).unwrap_or(u32::MAX);
        let permille = (u64::from(moved) * 1_000).div_ceil(u64::from(self.shards.max(1)));
        let settings = mesh.settings();
        let mesh_rounds = u64::from(moved).div_ceil(settings.moves_max.max(1));
        let peer_rounds = self.peers.values().max().copied().unwrap_or_default();
        let peer_rounds = peer_rounds.div_ceil(settings.moves_per_peer_max.max(1));
        let rounds = self.rounds.max(mesh_rounds).max(peer_rounds);
        let guardrails = self.guardrails(mesh, &request.scenario);
        let (changes, truncated) = truncate_changes(self.changes);
        v1::SimulateShardsResponse {
            changes,
            loads: self.loads.into_values().collect(),
            shards: self.shards,
            moved,
            unavoidable: self.unavoidable,
            moved_permille: u32::try_from(permille).unwrap_or(u32::MAX),
            copied: self.copied,
            unowned: self.unowned,
            guardrails,
            revision: 0,
            rounds: u32::try_from(rounds).unwrap_or(u32::MAX),
            estimated: Some(convert::duration(rounds.saturating_mul(request.move_time_ms))),
            at_most: Some(convert::duration(rounds.saturating_mul(self.move_ms_max))),
            truncated,
        }
    }

    /// Returns the guardrails that apply to the change, each named by its error code.
    fn guardrails(&self, mesh: &MeshState, scenario: &simulate::Scenario) -> Vec<Guardrail> {
        let mut all = Vec::new();
        if let Some((share, limit, id)) = &self.closest_to_limit {
            all.push(Guardrail {
                rule: "moves_too_many".to_owned(),
                measured: format!("{} of namespace {id}", percent(*share)),
                limit: percent(*limit),
                passed: share <= limit,
            });
        }
        let most_unowned = match &self.most_unowned {
            Some((count, id)) => format!("{count} shards of namespace {id} without an owner"),
            None => "every shard has an owner".to_owned(),
        };
        all.push(Guardrail {
            rule: "no_eligible_peer".to_owned(),
            measured: most_unowned,
            limit: "every shard has an owner".to_owned(),
            passed: self.unowned == 0,
        });
        if self.held > 0 {
            all.push(Guardrail {
                rule: "peer_owns_shards".to_owned(),
                measured: format!(
                    "{} paused or disabled shards on leaving peers: a drain waits until they are resumed, enabled or left behind",
                    self.held
                ),
                limit: "any number".to_owned(),
                passed: true,
            });
        }
        let zones: BTreeSet<&str> = scenario.without_zones.iter().map(String::as_str).collect();
        let named: BTreeSet<&PeerId> = scenario.without.iter().collect();
        let leaving = mesh.peers_after(None).map(|peer| &**peer);
        let leaving = leaving.filter(|peer| named.contains(&peer.id) || zones.contains(peer.spec.zone.as_str()));
        let leaving: BTreeSet<&PeerId> = leaving.map(|peer| &peer.id).collect();
        // Uses the drain's own rule, which differs for one named peer and for several.
        let needed = match leaving.len() {
            0 | 1 if zones.is_empty() => mesh.settings().peers_active_min,
            _ => drain_peers::active_peers_min(mesh),
        };
        if let Some(worst) = drain_peers::fewest_active_left(mesh, &leaving, needed) {
            all.push(Guardrail {
                rule: "active_peers_low".to_owned(),
                measured: match worst.service {
                    Some(service) => format!("{} of service {service} in cluster {}", worst.left, worst.cluster),
                    None => format!("{} in cluster {}", worst.left, worst.cluster),
                },
                limit: needed.to_string(),
                passed: worst.left >= needed,
            });
        }
        all
    }
}
