//! Serves operators' requests: explanations of why shards move or stay, and manual plans. Both use the latest reports.

use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet},
};

use super::{
    Control, Observation, damping::Deviation, execution, findings::dedup_guardrails, history, newcomers, relief,
};
use crate::{
    NamespaceId, PeerId, PlanId, Rejection,
    load::{Loads, PeerLoad},
    rebalance::{
        next_move_waits_for,
        planner::{self, Goal, PlanRequest},
    },
    record::{Guardrail, GuardrailRule, PeerShare, PlanBody, RebalanceMode, RebalancerState},
};

/// Maximum number of peers in one explanation.
const PEERS_MAX: usize = 100;

/// The reasons why shards move or stay.
#[derive(Debug, Default, Clone, PartialEq, Eq)]
pub struct Explanation {
    /// The answer, in one sentence.
    pub summary: String,
    /// The controller's state.
    pub state: RebalancerState,
    /// The plan that is pending, executing, or has just ended.
    pub plan: Option<PlanId>,
    /// The peer that was asked for, or the peers farthest from their share.
    pub peers: Vec<PeerShare>,
    /// The rules that keep their shards from moving, the most decisive first.
    pub guardrails: Vec<Guardrail>,
    /// The scorers that count for these peers, with their weights.
    pub scorers: BTreeMap<String, u32>,
    /// The setting `rebalance.band`.
    pub band_percent: u32,
    /// The setting `rebalance.trigger`.
    pub trigger_percent: u32,
    /// The number of moves that a plan made now would have.
    pub moves: u32,
}

/// Makes a manual plan. It ignores the hold time and the rest after earlier plans.
///
/// # Errors
/// [`Rejection::InvalidArgument`] if a scorer has a weight and is not registered.
pub fn draft(input: &Observation<'_>, namespace: Option<NamespaceId>) -> Result<PlanBody, Rejection> {
    if let Some(name) = input.unknown_scorers().first() {
        let known = Vec::from_iter(input.scorers.names()).join(", ");
        let why = format!(
            "scorer `{name}` is not registered on the leader (registered: {known}); reset the setting, or run nodes that register it"
        );
        return Err(Rejection::invalid(format!("rebalance.weight.{name}"), why));
    }
    let request = PlanRequest {
        namespace,
        ..input.request(Goal::Outliers, 0)
    };
    Ok(planner::plan(input.mesh, input.recent, &request))
}

impl Control {
    /// Explains one peer, or all that are outside their band. It consumes a copy, so that the request changes no timer.
    #[must_use]
    pub fn explain(mut self, input: &Observation<'_>, requested: Option<&PeerId>) -> Explanation {
        self.observe(input);
        let peers = input.recent.peers().iter();
        let mut peers: Vec<&PeerLoad> = peers
            .filter(|peer| requested.map_or(peer.has_share(), |id| *id == peer.id))
            .collect();
        peers.sort_by_cached_key(|peer| Reverse((self.needs_moves(input, peer), peer.percent().abs_diff(100))));
        let outside = peers.partition_point(|peer| self.needs_moves(input, peer));
        peers.truncate(PEERS_MAX);
        let draft = draft(input, None).unwrap_or_default();
        let guardrails = self.causes(input, requested, &peers, &draft);
        // A summary that names a peer gives the cause of that peer.
        let cause = match peers.first().filter(|_| outside > 0) {
            Some(peer) => self.causes(input, Some(&peer.id), &[peer], &draft).into_iter().next(),
            None => guardrails.first().cloned(),
        };
        let subject = match (requested, peers.first()) {
            (Some(id), None) => format!("{id} is not registered"),
            (None, None) => "no peer may own shards".to_owned(),
            (None, Some(_)) if outside == 0 => "all peers are within the target range".to_owned(),
            (None, Some(peer)) if outside > 1 => format!(
                "{outside} peers are outside the target range, and {}",
                self.describe(input, peer)
            ),
            (_, Some(peer)) => self.describe(input, peer),
        };
        let pools: BTreeSet<usize> = peers.iter().filter_map(|peer| peer.pool).collect();
        let scorers = pools
            .into_iter()
            .filter_map(|pool| input.recent.pools().get(pool))
            .flat_map(|pool| &pool.scorers);
        let (record, settings) = (input.mesh.rebalancer(), input.mesh.settings());
        Explanation {
            summary: match cause {
                Some(cause) => format!("{subject}; {}", cause.detail()),
                None if outside > 0 => format!("{subject}; the rebalancer is about to make a plan"),
                None => subject,
            },
            state: record.map(|record| record.state).unwrap_or_default(),
            plan: record.and_then(|record| record.plan.clone()),
            peers: peers.iter().map(|peer| share(input.recent, peer)).collect(),
            guardrails,
            scorers: scorers
                .map(|(name, weight)| (name.clone(), saturate_u32(*weight)))
                .collect(),
            band_percent: saturate_u32(settings.rebalance_band_percent),
            trigger_percent: saturate_u32(settings.rebalance_trigger_percent),
            moves: saturate_u32(draft.moves.len() as u64),
        }
    }

    /// Returns the guardrails of the shown peers, hot keys first. An imbalance that a hot key causes needs no second cause.
    fn causes(
        &self,
        input: &Observation<'_>,
        requested: Option<&PeerId>,
        shown: &[&PeerLoad],
        draft: &PlanBody,
    ) -> Vec<Guardrail> {
        let (hot_keys, resize_limits) = self.resize_guardrails(input, requested);
        let owners = BTreeSet::from_iter(hot_keys.iter().filter_map(|hot| hot.peer.as_ref()));
        let (pools, helped) = (
            BTreeSet::from_iter(owners.iter().map(|id| input.pool_of(id))),
            draft.peers(),
        );
        let is_explained = |peer: &PeerLoad| {
            let lacks_load = pools.contains(&peer.pool) && peer.load < peer.full_share;
            (owners.contains(&peer.id) || lacks_load) && !helped.contains(&peer.id)
        };
        let obstacles = self.obstacles(input, shown, draft, is_explained);
        dedup_guardrails([hot_keys, obstacles, resize_limits].concat())
    }

    fn is_outside_now(&self, input: &Observation<'_>, peer: &PeerLoad) -> bool {
        Deviation::of(input.recent, peer).percent > self.damping.thresholds(input, peer).band
    }

    fn needs_moves(&self, input: &Observation<'_>, peer: &PeerLoad) -> bool {
        self.is_outside_now(input, peer) || self.damping.is_outside(&peer.id) || self.newcomers.contains(&peer.id)
    }

    fn describe(&self, input: &Observation<'_>, peer: &PeerLoad) -> String {
        let (id, percent) = (&peer.id, peer.percent());
        if peer.pool.is_none() {
            format!("no namespace places shards on {id}")
        } else if !peer.has_share() {
            format!("{id} has no share of the load")
        } else if self.newcomers.contains(id) && peer.accepts_shards() {
            format!(
                "{id} is still getting its shards, and carries {}% of its full share",
                newcomers::percent_filled(peer)
            )
        } else if self.is_outside_now(input, peer) {
            format!("{id} carries {percent}% of its share")
        } else if let Some(average) = input.smoothed.peer(id).filter(|_| self.damping.is_outside(id)) {
            format!(
                "{id} carries {percent}% of its share now, and {}% on average",
                average.percent()
            )
        } else {
            format!("{id} carries {percent}% of its share and needs no move")
        }
    }

    /// Collects the guardrails for the shown peers. Those that would also stop a manual plan come before the
    /// controller's waits.
    fn obstacles(
        &self,
        input: &Observation<'_>,
        shown: &[&PeerLoad],
        draft: &PlanBody,
        is_explained: impl Fn(&PeerLoad) -> bool,
    ) -> Vec<Guardrail> {
        let mut guardrails = Vec::new();
        let waits = shown.iter().filter_map(|peer| self.plans.waits(input, &peer.id));
        let executing = BTreeSet::from_iter(waits.flat_map(|waits| &waits.executing));
        for plan in executing.into_iter().filter_map(|id| input.mesh.plan(id)) {
            let progress = plan.progress();
            let ended = progress.done + progress.skipped + progress.failed;
            guardrails.extend(execution::halt_reason(plan));
            guardrails.push(Guardrail::new(
                GuardrailRule::PlanRunning,
                ended.into(),
                progress.total.into(),
            ));
            guardrails.extend(next_move_waits_for(input.mesh, plan));
        }
        // Without the scorer, an overloaded peer may seem to be within its band.
        guardrails.extend(input.scorer_failure());
        guardrails.extend(shown.iter().filter_map(|peer| self.throttle(peer.pool?)));
        // A delayed newcomer is also the reason why the other peers of its pool carry too much.
        let pools = BTreeSet::from_iter(shown.iter().map(|peer| peer.pool));
        let newcomers = self.newcomers.peers().filter(|id| pools.contains(&input.pool_of(id)));
        let (own, others): (Vec<&PeerId>, Vec<&PeerId>) =
            newcomers.partition(|id| shown.iter().any(|peer| peer.id == **id));
        let has_excess = shown.iter().any(|peer| peer.load > peer.full_share);
        let delayed = own.into_iter().chain(others.into_iter().filter(|_| has_excess));
        guardrails.extend(delayed.filter_map(|id| self.newcomers.delay(input, id)).take(PEERS_MAX));
        let (helped, for_all) = (draft.peers(), relief::mesh_guardrails(input));
        let unheard = input
            .recent
            .peers()
            .iter()
            .filter(|peer| peer.has_share() && peer.condition.is_none())
            .count();
        for peer in shown.iter().filter(|peer| self.needs_moves(input, peer)) {
            let id = &peer.id;
            let is_own = |guardrail: &&Guardrail| guardrail.peer.as_ref() == Some(id);
            if self.newcomers.contains(id) {
                guardrails.extend(self.fill_guardrail(input, id));
                guardrails.extend(self.fills.obstacles.iter().filter(is_own).cloned());
                guardrails.extend(self.newcomers.ramp(input, id));
                continue;
            }
            if is_explained(peer) {
                continue;
            }
            let not_moved = draft.not_moved.iter().filter(is_own).cloned();
            guardrails.extend(not_moved.clone().filter(|_| !helped.contains(id)));
            guardrails.extend(
                input
                    .mesh
                    .pending_plans()
                    .filter(|plan| history::touches(input.mesh, plan, |other| other == id))
                    .last()
                    .map(history::awaiting_approval),
            );
            if peer.condition.is_none() {
                guardrails.push(Guardrail::new(GuardrailRule::NotHeard, unheard as u64, 0));
            } else {
                let is_unfilled = peer.shards == 0 && newcomers::mode(input) == RebalanceMode::Off;
                guardrails.extend(is_unfilled.then(|| Guardrail::new(GuardrailRule::NewcomersOff, 0, 0).for_peer(id)));
                guardrails.extend_from_slice(&for_all);
                guardrails.extend(self.plan_guardrails(input, id));
                guardrails.extend(self.damping.guardrail(input, id).or_else(|| self.warm_up(input)));
                guardrails.extend(self.pool_guardrail(input, id));
            }
            guardrails.extend(
                not_moved.chain(
                    self.relief
                        .obstacles
                        .iter()
                        .filter(|obstacle| is_own(obstacle) || obstacle.rule == GuardrailRule::Unrelieved)
                        .cloned(),
                ),
            );
        }
        guardrails.extend(shown.iter().filter_map(|peer| planner::exclusion_guardrail(peer)));
        guardrails.extend(shown.iter().filter_map(|peer| load_not_reported(input.recent, peer)));
        if relief::mode(input) == RebalanceMode::Off {
            // With the mode off, no plan follows the hold time, so showing it would mislead.
            guardrails.retain(|guardrail| guardrail.rule != GuardrailRule::Hold);
        }
        guardrails
    }
}

/// Returns a guardrail if a peer's pool counts shards because some of its owners report no load.
fn load_not_reported(loads: &Loads, peer: &PeerLoad) -> Option<Guardrail> {
    let owners = &loads.pool(peer)?.not_reporting;
    Some(Guardrail::new(GuardrailRule::LoadNotReported, owners.len() as u64, 0).for_peer(owners.first()?))
}

/// Converts a peer's points to the unit that operators see.
fn share(loads: &Loads, peer: &PeerLoad) -> PeerShare {
    let pool = loads.pool(peer).cloned().unwrap_or_default();
    planner::peer_share(&pool, peer)
}

fn saturate_u32(value: u64) -> u32 {
    u32::try_from(value).unwrap_or(u32::MAX)
}
