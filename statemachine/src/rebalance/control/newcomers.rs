//! Keeps the list of newcomers: peers that joined or returned, until they have their share.

use std::collections::{BTreeMap, BTreeSet};

use super::{
    Observation, history,
    incidents::{Incidents, is_leaving},
    refills::Refills,
};
use crate::{
    PeerId, ServiceId,
    load::{Exclusion, PeerLoad, lookup_in_order},
    rebalance::resize::Resizer,
    record::{
        Findings, Guardrail, GuardrailRule, Health, Newcomer, Peer, PeerStatus, Plan, PlanPurpose, PlanState,
        RebalanceMode,
    },
};

/// A peer that cannot be filled for this long after its ramp is left to the plans for load.
const FILL_WITHIN_MS: u64 = 3_600_000;
/// Maximum ramp duration that a proposal for load waits for.
const SHORT_RAMP_MS: u64 = 600_000;
/// A service counts as being deployed for this long after a planned stop of one of its peers.
const DEPLOY_LASTS_MS: u64 = 120_000;
/// The longest wait of a newcomer for a hand-over during a deploy. It waits for at most half of its ramp.
const DEPLOY_WAIT_MS: u64 = 30_000;

/// A peer's ability to own shards at the previous observation.
#[derive(Debug, Default, Clone, Copy)]
struct Attendance {
    is_present: bool,
    /// The shards that it owned when it was last present.
    shards: u64,
    /// Changes if the peer stops and starts again between two observations.
    restarted_ms: Option<u64>,
    /// Changes if the peer is declared dead and returns between two observations.
    health_since_ms: u64,
    /// True until this leader first judges a peer that was registered before its term.
    is_inherited: bool,
    /// True if an operator cordoned or deselected the peer since it was last present. Neither takes its shards away.
    was_excluded: bool,
    /// The mesh time since which it has waited for room in the list of newcomers.
    queued_ms: Option<u64>,
}

impl Attendance {
    fn mark_absent(&mut self, peer: &Peer, load: &PeerLoad) {
        if self.is_inherited {
            self.shards = load.shards;
        }
        self.was_excluded |= peer.status == PeerStatus::Cordoned || (load.pool.is_none() && load.shards > 0);
        (self.is_present, self.is_inherited, self.queued_ms) = (false, false, None);
    }
}

/// The mesh times of a newcomer's arrival.
#[derive(Debug, Clone, Copy)]
struct Arrival {
    /// Plans that ended before this time are not about this arrival.
    at_ms: u64,
    ramp_since_ms: u64,
}

/// The newcomers, and the memory that detects them.
#[derive(Debug, Default, Clone)]
pub(super) struct Newcomers {
    /// One per peer, in order of id.
    attendance: Vec<(PeerId, Attendance)>,
    arrivals: BTreeMap<PeerId, Arrival>,
    pub refills: Refills,
    /// The services that are being deployed, each with the mesh time of its last planned stop.
    deploys: BTreeMap<ServiceId, u64>,
}

impl Newcomers {
    /// Continues from the newcomers that the previous leader stored.
    pub fn resume(input: &Observation<'_>, stored: &[Newcomer]) -> Self {
        let inherited = Attendance {
            is_inherited: true,
            ..Attendance::default()
        };
        let arrival = |newcomer: &Newcomer| Arrival {
            at_ms: newcomer.since_ms,
            ramp_since_ms: newcomer.since_ms,
        };
        Self {
            attendance: input
                .mesh
                .peers_after(None)
                .map(|peer| (peer.id.clone(), inherited))
                .collect(),
            arrivals: stored
                .iter()
                .map(|newcomer| (newcomer.peer.clone(), arrival(newcomer)))
                .collect(),
            refills: Refills::default(),
            deploys: BTreeMap::new(),
        }
    }

    /// Adds the peers that arrived, and removes those that need no further fill.
    pub fn observe(
        &mut self,
        input: &Observation<'_>,
        unsettled: &BTreeMap<usize, Guardrail>,
        incidents: &Incidents,
        resizer: &Resizer,
    ) {
        self.follow_peers(input);
        self.follow_deploys(input);
        let (mut counts, mut report_of) = (BTreeMap::new(), lookup_in_order(input.reports));
        let peers = input.mesh.peers_after(None).zip(input.smoothed.peers());
        for ((peer, load), (_, attendance)) in peers.zip(&mut self.attendance) {
            let is_present =
                peer.status == PeerStatus::Active && peer.health != Health::Unknown && !is_leaving(peer, load);
            let Some(pool) = load.pool.filter(|_| is_present) else {
                attendance.mark_absent(peer, load);
                self.arrivals.remove(&peer.id);
                continue;
            };
            let Some(heartbeat) = report_of(&peer.id).filter(|_| !unsettled.contains_key(&pool)) else {
                continue;
            };
            if self
                .arrivals
                .get(&peer.id)
                .is_some_and(|arrival| is_finished(input, load, *arrival))
            {
                self.arrivals.remove(&peer.id);
            }
            let joined_ms = peer.joined.as_ref().map(|joined| joined.at.mesh_time_ms);
            let restarted_ms = heartbeat.returned.then_some(heartbeat.ready_since_ms).or(joined_ms);
            let was_dead = attendance.health_since_ms != peer.health_since_ms && load.shards < attendance.shards;
            let has_arrived = !attendance.is_present || attendance.restarted_ms != restarted_ms || was_dead;
            if has_arrived
                && counts
                    .entry(pool)
                    .or_insert_with(|| PoolCounts::of(input, pool))
                    .needs_fill(input, peer, load, *attendance)
            {
                if self.arrivals.len() >= Findings::NEWCOMERS_MAX {
                    // It is judged again when the list has room. Its ramp runs meanwhile.
                    attendance.queued_ms.get_or_insert(ramp_start_ms(input));
                    continue;
                }
                let at_ms = if attendance.is_inherited {
                    peer.health_since_ms
                } else {
                    input.now_ms()
                };
                self.arrivals.entry(peer.id.clone()).or_insert(Arrival {
                    at_ms,
                    ramp_since_ms: attendance.queued_ms.unwrap_or_else(|| ramp_start_ms(input)),
                });
            } else if has_arrived
                && joined_ms.is_some()
                && (incidents.throttle(pool).is_some()
                    || resizer.is_spreading(input.smoothed, pool, peer.health_since_ms))
            {
                // Repairs and splits that began without this peer may still leave it short. It is judged again after them.
                continue;
            }
            *attendance = Attendance {
                is_present,
                shards: load.shards,
                restarted_ms,
                health_since_ms: peer.health_since_ms,
                ..Attendance::default()
            };
        }
        self.follow_plans(input);
        self.add_refills(input);
        if mode(input) == RebalanceMode::Off {
            self.arrivals.clear();
        }
    }

    /// Adds the peers that a distorted fill has left below their share. They need no ramp.
    fn add_refills(&mut self, input: &Observation<'_>) {
        let arrival = Arrival {
            at_ms: input.now_ms(),
            ramp_since_ms: input.now_ms().saturating_sub(input.mesh.settings().rebalance_ramp_ms),
        };
        for pool in self.refills.observe(input) {
            for peer in input.smoothed.peers().iter().filter(|peer| peer.pool == Some(pool)) {
                let is_short = peer.load < peer.full_share || is_underfilled(input, &peer.id);
                if is_short && peer.accepts_shards() && self.arrivals.len() < Findings::NEWCOMERS_MAX {
                    self.arrivals.entry(peer.id.clone()).or_insert(arrival);
                }
            }
        }
    }

    /// Adds the attendance of new peers, and forgets the peers that were removed.
    fn follow_peers(&mut self, input: &Observation<'_>) {
        let ids = || input.smoothed.peers().iter().map(|peer| &peer.id);
        if !ids().eq(self.attendance.iter().map(|(id, _)| id)) {
            let earlier = std::mem::take(&mut self.attendance);
            let mut attendance_of = lookup_in_order(earlier.iter().map(|(id, attendance)| (id, *attendance)));
            self.attendance = ids()
                .map(|id| (id.clone(), attendance_of(id).unwrap_or_default()))
                .collect();
        }
        self.arrivals.retain(|id, _| input.mesh.peer(id).is_some());
    }

    /// Notes the planned stops of joined peers, and forgets the old ones.
    fn follow_deploys(&mut self, input: &Observation<'_>) {
        for (peer, load) in input.mesh.peers_after(None).zip(input.smoothed.peers()) {
            let Some(joined) = &peer.joined else { continue };
            let stopped_ms = if joined.has_left() && !joined.recovery.has_crashed {
                peer.health_since_ms
            } else if peer.health == Health::Alive && load.is_stopping() {
                input.now_ms()
            } else {
                continue;
            };
            let last_ms = self.deploys.entry(joined.service.clone()).or_default();
            *last_ms = stopped_ms.max(*last_ms);
        }
        self.deploys
            .retain(|_, last_ms| input.elapsed_ms(*last_ms) < DEPLOY_LASTS_MS);
    }

    /// Removes the newcomers whose last fill is complete, or whose fill an operator stopped or undid.
    fn follow_plans(&mut self, input: &Observation<'_>) {
        let Some(earliest_ms) = self.arrivals.values().map(|arrival| arrival.at_ms).min() else {
            return;
        };
        let ramp_ms = input.mesh.settings().rebalance_ramp_ms;
        for plan in input.mesh.plans().filter(|plan| plan.created_ms >= earliest_ms) {
            let Some(body) = input.mesh.plan_body(&plan.id) else {
                continue;
            };
            let is_whole =
                body.not_moved.is_empty() && u64::from(plan.total) < input.mesh.settings().rebalance_plan_moves;
            let targets = body.moves.iter().map(|planned| &planned.to);
            let (peers, ramp_ms): (BTreeSet<&PeerId>, u64) = match (plan.purpose, plan.state) {
                (PlanPurpose::Rollback, _) if plan.started.is_some() => {
                    (body.moves.iter().map(|planned| &planned.from).collect(), 0)
                }
                (PlanPurpose::Newcomers, PlanState::Cancelled | PlanState::Rejected) => (targets.collect(), 0),
                // Use the plan's outcome. Relying on reports would fill a peer forever if its reported load ignores its
                // shards.
                (PlanPurpose::Newcomers, PlanState::Completed) if is_whole && plan.progress().done == plan.total => {
                    (targets.collect(), ramp_ms)
                }
                _ => continue,
            };
            self.arrivals.retain(|id, arrival| {
                let fell_short = (plan.purpose, plan.state) == (PlanPurpose::Newcomers, PlanState::Completed)
                    && is_underfilled(input, id);
                let is_in_ramp = ramp_ms > 0 && plan.created_ms < arrival.ramp_since_ms + ramp_ms;
                !peers.contains(id) || plan.created_ms < arrival.at_ms || is_in_ramp || fell_short
            });
        }
    }

    pub fn peers(&self) -> impl Iterator<Item = &PeerId> {
        self.arrivals.keys()
    }

    /// Returns the mesh time at which a newcomer's ramp began; none for any other peer.
    pub fn ramp_since_ms(&self, peer: &PeerId) -> Option<u64> {
        self.arrivals.get(peer).map(|arrival| arrival.ramp_since_ms)
    }

    /// Returns the guardrail of a newcomer's ramp, while it lasts.
    pub fn ramp(&self, input: &Observation<'_>, peer: &PeerId) -> Option<Guardrail> {
        let ramp = input.wait_guardrail(
            GuardrailRule::Ramp,
            self.ramp_since_ms(peer)?,
            input.mesh.settings().rebalance_ramp_ms,
        )?;
        Some(ramp.for_peer(peer))
    }

    /// Returns the rule that delays a newcomer's first fill. Its ramp runs meanwhile.
    ///
    /// During a deploy, the next peer that stops fills the newcomer. Any shard that it got before would cost an extra move.
    pub fn delay(&self, input: &Observation<'_>, peer: &PeerId) -> Option<Guardrail> {
        let joined = input.mesh.peer(peer)?.joined.as_ref()?;
        let joined_ms = joined.at.mesh_time_ms;
        let crash_loop = joined
            .fill_after_ms()
            .and_then(|after_ms| input.wait_guardrail(GuardrailRule::CrashLoop, joined_ms, after_ms - joined_ms));
        let deploy = || {
            self.deploys.get(&joined.service)?;
            let wait_ms = DEPLOY_WAIT_MS.min(input.mesh.settings().rebalance_ramp_ms / 2);
            input.wait_guardrail(GuardrailRule::Deploy, self.ramp_since_ms(peer)?, wait_ms)
        };
        Some(crash_loop.or_else(deploy)?.for_peer(peer))
    }

    /// Returns a running ramp of a pool, if ramps are short enough to wait for.
    pub fn short_ramp(&self, input: &Observation<'_>, pool: usize) -> Option<Guardrail> {
        let mut peers = self.peers().filter(|peer| input.pool_of(peer) == Some(pool));
        peers
            .find_map(|peer| self.ramp(input, peer))
            .filter(|ramp| ramp.limit <= SHORT_RAMP_MS)
    }

    pub fn contains(&self, peer: &PeerId) -> bool {
        self.arrivals.contains_key(peer)
    }

    pub fn remove(&mut self, peer: &PeerId) {
        self.arrivals.remove(peer);
    }

    /// Returns the list in its replicated form.
    pub fn records(&self) -> Vec<Newcomer> {
        self.arrivals
            .iter()
            .map(|(peer, arrival)| Newcomer {
                peer: peer.clone(),
                since_ms: arrival.ramp_since_ms,
            })
            .collect()
    }
}

/// Returns the setting `rebalance.newcomers`.
pub(super) fn mode(input: &Observation<'_>) -> RebalanceMode {
    RebalanceMode::from_setting(input.mesh.settings().rebalance_newcomers)
}

/// Returns a peer's load in percent of the share that it has after its ramp.
pub(super) fn percent_filled(peer: &PeerLoad) -> u32 {
    PeerLoad {
        share: peer.full_share,
        ..peer.clone()
    }
    .percent()
}

/// Returns true if both its latest report and its number of shards put a peer below its band, whatever the average is.
pub(super) fn is_underfilled(input: &Observation<'_>, peer: &PeerId) -> bool {
    let min = 100 - input.mesh.settings().rebalance_band_percent;
    input
        .recent
        .peer(peer)
        .is_some_and(|peer| u64::from(percent_filled(peer)) < min && peer.shards * 100 < peer.count_share * min)
}

/// Returns the start of a new ramp. A proposed fill skips the ramp, so that an operator approves one plan and not six.
fn ramp_start_ms(input: &Observation<'_>) -> u64 {
    match mode(input) {
        RebalanceMode::Propose => input.now_ms().saturating_sub(input.mesh.settings().rebalance_ramp_ms),
        RebalanceMode::Auto | RebalanceMode::Off => input.now_ms(),
    }
}

/// Returns true if a newcomer has its share, or if further fills would be in vain.
fn is_finished(input: &Observation<'_>, peer: &PeerLoad, arrival: Arrival) -> bool {
    let is_overdue =
        input.elapsed_ms(arrival.ramp_since_ms) >= input.mesh.settings().rebalance_ramp_ms + FILL_WITHIN_MS;
    let is_its_fill = |plan: &Plan| {
        plan.purpose == PlanPurpose::Newcomers && history::touches(input.mesh, plan, |other| *other == peer.id)
    };
    // Clients reconnect after a move, so that a few shards may briefly carry a whole share.
    let is_early = input.elapsed_ms(arrival.ramp_since_ms) < input.mesh.settings().rebalance_ramp_ms.min(SHORT_RAMP_MS);
    let is_full = peer.load >= peer.full_share && !(is_early && peer.shards * 4 < peer.count_share * 3);
    // An unfit peer has a small share. It gets the rest once it has recovered.
    (is_full && peer.exclusion != Some(Exclusion::Unfit) && !is_underfilled(input, &peer.id))
        || (is_overdue && !input.mesh.pending_plans().any(is_its_fill))
}

/// The shard counts of a pool's sharing peers.
#[derive(Default)]
struct PoolCounts {
    shards: u64,
    weight: u64,
    /// The most shards on one peer.
    shards_max: u64,
}

impl PoolCounts {
    fn of(input: &Observation<'_>, pool: usize) -> Self {
        let mut counts = Self::default();
        for (peer, load) in input.mesh.peers_after(None).zip(input.smoothed.peers()) {
            if load.pool == Some(pool) && load.has_share() {
                counts.shards += load.shards;
                counts.weight += u64::from(peer.spec.weight);
                counts.shards_max = counts.shards_max.max(load.shards);
            }
        }
        counts
    }

    /// Returns true if a peer that has just arrived lacks shards.
    ///
    /// Low load alone is not enough. If a peer has its number of shards but little load, `rebalance.mode` applies
    /// instead.
    fn needs_fill(&self, input: &Observation<'_>, peer: &Peer, load: &PeerLoad, before: Attendance) -> bool {
        let lacks_shards = match before.is_inherited {
            // The previous leader may have failed before it stored the arrival.
            true => load.shards == 0,
            // A weight that was raised meanwhile must not move shards past approvals, windows and cooldowns.
            false if before.was_excluded => load.shards == 0 || load.shards < before.shards,
            false => {
                load.shards < before.shards
                    || load.shards * self.weight * 4 < self.shards * u64::from(peer.spec.weight) * 3
            }
        };
        let is_below_band =
            load.load < load.full_share - load.full_share / 100 * input.mesh.settings().rebalance_band_percent;
        lacks_shards && is_below_band && self.shards_max > load.shards + 1
    }
}
