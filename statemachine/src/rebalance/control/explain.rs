//! Serves operators' requests: the reasons why shards move or stay, and a plan by hand. Both go by the latest reports.

use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet},
};

use super::{Control, Observation, damping::Deviation, execution, history, newcomers, relief, step::distinct};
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

/// Makes the plan that an operator asks for. It waits for neither the hold time nor a rest.
///
/// # Errors
/// [`Rejection::InvalidArgument`] if a scorer has a weight and is not registered.
pub fn draft(seen: &Observation<'_>, namespace: Option<NamespaceId>) -> Result<PlanBody, Rejection> {
    if let Some(name) = seen.unknown_scorers().first() {
        let known = Vec::from_iter(seen.scorers.names()).join(", ");
        let why = format!(
            "scorer `{name}` is not registered on the leader (registered: {known}); reset the setting, or run nodes that register it"
        );
        return Err(Rejection::invalid(format!("rebalance.weight.{name}"), why));
    }
    let request = PlanRequest {
        namespace,
        ..seen.request(Goal::Outliers, history::avoided(seen, 0))
    };
    Ok(planner::plan(seen.mesh, seen.recent, &request))
}

impl Control {
    /// Explains one peer, or all that are outside their band. It consumes a copy, so that a question changes no timer.
    #[must_use]
    pub fn explain(mut self, seen: &Observation<'_>, asked: Option<&PeerId>) -> Explanation {
        self.observe(seen);
        let peers = seen.recent.peers().iter();
        let mut peers: Vec<&PeerLoad> = peers
            .filter(|peer| asked.map_or(peer.has_share(), |id| *id == peer.id))
            .collect();
        peers.sort_by_cached_key(|peer| Reverse((self.needs_moves(seen, peer), peer.percent().abs_diff(100))));
        let outside = peers.partition_point(|peer| self.needs_moves(seen, peer));
        peers.truncate(PEERS_MAX);
        let draft = draft(seen, None).unwrap_or_default();
        let guardrails = self.obstacles(seen, &peers, &draft);
        let subject = match (asked, peers.first()) {
            (Some(id), None) => format!("{id} is not registered"),
            (None, None) => "no peer may own shards".to_owned(),
            (None, Some(_)) if outside == 0 => "all peers are within their band".to_owned(),
            (None, Some(peer)) if outside > 1 => format!(
                "{outside} peers are outside their band, and {}",
                self.describe(seen, peer)
            ),
            (_, Some(peer)) => self.describe(seen, peer),
        };
        let pools: BTreeSet<usize> = peers.iter().filter_map(|peer| peer.pool).collect();
        let scorers = pools
            .into_iter()
            .filter_map(|pool| seen.recent.pools().get(pool))
            .flat_map(|pool| &pool.scorers);
        let (record, settings) = (seen.mesh.rebalancer(), seen.mesh.settings());
        Explanation {
            summary: match guardrails.first() {
                Some(first) => format!("{subject}; {}", first.detail()),
                None if outside > 0 => format!("{subject}; the rebalancer is about to make a plan"),
                None => subject,
            },
            state: record.map(|record| record.state).unwrap_or_default(),
            plan: record.and_then(|record| record.plan.clone()),
            peers: peers.iter().map(|peer| share(seen.recent, peer)).collect(),
            guardrails,
            scorers: scorers.map(|(name, weight)| (name.clone(), narrow(*weight))).collect(),
            band_percent: narrow(settings.rebalance_band_percent),
            trigger_percent: narrow(settings.rebalance_trigger_percent),
            moves: narrow(draft.moves.len() as u64),
        }
    }

    fn is_outside_now(&self, seen: &Observation<'_>, peer: &PeerLoad) -> bool {
        Deviation::of(seen.recent, peer).percent > self.damping.thresholds(seen, peer).band
    }

    fn needs_moves(&self, seen: &Observation<'_>, peer: &PeerLoad) -> bool {
        self.is_outside_now(seen, peer) || self.damping.is_outside(&peer.id) || self.newcomers.contains(&peer.id)
    }

    fn describe(&self, seen: &Observation<'_>, peer: &PeerLoad) -> String {
        let (id, percent) = (&peer.id, peer.percent());
        if peer.pool.is_none() {
            format!("no namespace places shards on {id}")
        } else if !peer.has_share() {
            format!("{id} has no share of the load")
        } else if self.newcomers.contains(id) {
            format!(
                "{id} is being filled and carries {}% of its full share",
                newcomers::percent_filled(peer)
            )
        } else if self.is_outside_now(seen, peer) {
            format!("{id} carries {percent}% of its share")
        } else if let Some(average) = seen.smoothed.peer(id).filter(|_| self.damping.is_outside(id)) {
            format!(
                "{id} carries {percent}% of its share now, and {}% on average",
                average.percent()
            )
        } else {
            format!("{id} carries {percent}% of its share and needs no move")
        }
    }

    /// Collects the rules for the shown peers. Rules that would stop even a plan by hand come before the controller's waits.
    fn obstacles(&self, seen: &Observation<'_>, shown: &[&PeerLoad], draft: &PlanBody) -> Vec<Guardrail> {
        let mut guardrails = Vec::new();
        if let Some(plan) = seen.mesh.executing_plan() {
            let progress = plan.progress();
            let ended = progress.done + progress.skipped + progress.failed;
            guardrails.extend(execution::halt(plan));
            guardrails.push(Guardrail::new(
                GuardrailRule::PlanRunning,
                ended.into(),
                progress.total.into(),
            ));
            guardrails.extend(next_move_waits_for(seen.mesh, plan));
        }
        // Without the scorer, an overloaded peer may seem to be within its band.
        guardrails.extend(seen.scorer_failure());
        guardrails.extend(shown.iter().filter_map(|peer| self.throttle(peer.pool?)));
        let (helped, for_all) = (draft.peers(), relief::mesh_guardrails(seen, &self.damping));
        let unheard = seen
            .recent
            .peers()
            .iter()
            .filter(|peer| peer.has_share() && peer.condition.is_none())
            .count();
        for peer in shown.iter().filter(|peer| self.needs_moves(seen, peer)) {
            let id = &peer.id;
            let is_own = |guardrail: &&Guardrail| guardrail.peer.as_ref() == Some(id);
            if self.newcomers.contains(id) {
                guardrails.extend(self.fill_guardrail(seen, id));
                guardrails.extend(self.fills.obstacles.iter().filter(is_own).cloned());
                guardrails.extend(self.newcomers.ramp(seen, id));
                continue;
            }
            let not_moved = draft.not_moved.iter().filter(is_own).cloned();
            guardrails.extend(not_moved.clone().filter(|_| !helped.contains(id)));
            guardrails.extend(
                seen.mesh
                    .pending_plans()
                    .last()
                    .filter(|plan| history::touches(seen.mesh, plan, |other| other == id))
                    .map(history::awaiting_approval),
            );
            if peer.condition.is_none() {
                guardrails.push(Guardrail::new(GuardrailRule::NotHeard, unheard as u64, 0));
            } else {
                let is_unfilled = peer.shards == 0 && newcomers::mode(seen) == RebalanceMode::Off;
                guardrails.extend(is_unfilled.then(|| Guardrail::new(GuardrailRule::NewcomersOff, 0, 0).for_peer(id)));
                guardrails.extend_from_slice(&for_all);
                guardrails.extend(self.damping.guardrail(seen, id).or_else(|| self.warm_up(seen)));
                guardrails.extend(self.pool_guardrail(seen, id));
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
        guardrails.extend(shown.iter().filter_map(|peer| load_not_reported(seen.recent, peer)));
        if relief::mode(seen) == RebalanceMode::Off {
            // A hold time would promise a plan that never comes.
            guardrails.retain(|guardrail| guardrail.rule != GuardrailRule::Hold);
        }
        distinct(guardrails)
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

fn narrow(value: u64) -> u32 {
    u32::try_from(value).unwrap_or(u32::MAX)
}
