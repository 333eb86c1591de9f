//! Decides when a peer is due: after the hold time beyond the trigger, or sooner if its overload is urgent.
//!
//! Every peer has its own timers. A timer for the fleet would join separate bursts of different peers into one.

use std::collections::{BTreeMap, BTreeSet};

use super::Observation;
use crate::{
    PeerId, Stamp,
    load::{Exclusion, Loads, MEAN_SHARD_POINTS, PeerLoad},
    rebalance::Policy,
    record::{Guardrail, GuardrailRule, LoadUnit, Outlier},
};

/// The hold time of a peer that is beyond `rebalance.urgent`, or serves a key with readers.
const URGENT_HOLD_MS: u64 = 30_000;
/// A peer stays due until it has been inside its band for this long.
const RECOVERY_MS: u64 = 300_000;
/// A peer that falls back below the trigger, but not into its band, is investigated for this long.
const INVESTIGATE_MS: u64 = 600_000;

/// The distances from the fair share that apply in a pool, in percent.
#[derive(Debug, Default, Clone, Copy)]
pub(super) struct Thresholds {
    pub band: u64,
    pub trigger: u64,
}

/// A peer's distance from its share.
#[derive(Debug, Default, Clone, Copy)]
pub(super) struct Deviation {
    pub percent: u64,
    pub is_above: bool,
}

impl Deviation {
    /// Measures a peer. The distance is zero if the peer is as close to its share as it can be.
    pub fn of(loads: &Loads, peer: &PeerLoad) -> Self {
        let is_above = peer.load > peer.share;
        let counts_shards = loads.pool(peer).is_some_and(|pool| pool.unit == LoadUnit::Shards);
        let is_within_a_shard = counts_shards && peer.load.abs_diff(peer.share) < MEAN_SHARD_POINTS;
        let is_kept_low = !is_above && (peer.exclusion == Some(Exclusion::Cordoned) || peer.ramp < 1_000);
        match !peer.has_share() || is_within_a_shard || is_kept_low {
            true => Self::default(),
            false => Self {
                percent: peer.percent().abs_diff(100).into(),
                is_above,
            },
        }
    }
}

/// The timers of a peer that is outside its band, or still due. Times are mesh times.
#[derive(Debug, Default, Clone)]
pub(super) struct Timers {
    /// Its smoothed load in percent of its share.
    pub percent: u32,
    /// True if its latest report, too, puts it outside its band on that side.
    pub is_confirmed: bool,
    pub outside_since: Option<Stamp>,
    pub beyond_since_ms: Option<u64>,
    pub due_since_ms: Option<u64>,
    last_beyond_ms: Option<u64>,
    urgent_since_ms: Option<u64>,
    inside_since_ms: Option<u64>,
}

impl Timers {
    fn update(
        &mut self,
        input: &Observation<'_>,
        peer: &PeerLoad,
        recent: &PeerLoad,
        limits: Thresholds,
        serves_hot_key: bool,
    ) {
        let (settings, now_ms) = (input.mesh.settings(), input.now_ms());
        let smoothed = Deviation::of(input.smoothed, peer);
        let recent = Some(Deviation::of(input.recent, recent))
            .filter(|recent| recent.is_above == smoothed.is_above)
            .unwrap_or_default();
        if (self.percent > 100) != smoothed.is_above {
            self.beyond_since_ms = None;
        }
        self.percent = peer.percent();
        self.is_confirmed = recent.percent > limits.band;
        let is_beyond = smoothed.percent > limits.trigger;
        // A short spike lifts the average for minutes, so the latest reports have to agree throughout.
        let is_urgent = is_beyond
            && smoothed.is_above
            && (serves_hot_key || smoothed.percent >= settings.rebalance_urgent_percent)
            && recent.percent > limits.trigger;
        run_timer(&mut self.outside_since, smoothed.percent > limits.band, input.now);
        run_timer(&mut self.inside_since_ms, smoothed.percent <= limits.band, now_ms);
        run_timer(&mut self.beyond_since_ms, is_beyond, now_ms);
        run_timer(&mut self.urgent_since_ms, is_urgent, now_ms);
        if is_beyond {
            self.last_beyond_ms = Some(now_ms);
        }
        if is_beyond && self.is_confirmed && self.hold(input).is_none() {
            self.due_since_ms.get_or_insert(now_ms);
        }
        if self
            .inside_since_ms
            .is_some_and(|since_ms| input.elapsed_ms(since_ms) >= RECOVERY_MS)
        {
            self.due_since_ms = None;
        }
    }

    /// Returns the hold time that ends first, or none if one is over. A hold time that has not begun counts from now.
    fn hold(&self, input: &Observation<'_>) -> Option<Guardrail> {
        let normal = (
            self.beyond_since_ms.unwrap_or(input.now_ms()),
            input.mesh.settings().rebalance_hold_ms,
        );
        let urgent = self.urgent_since_ms.map(|since_ms| (since_ms, URGENT_HOLD_MS));
        let (since_ms, length_ms) = urgent
            .into_iter()
            .chain([normal])
            .min_by_key(|(since_ms, length_ms)| since_ms + length_ms)?;
        input.wait_guardrail(GuardrailRule::Hold, since_ms, length_ms)
    }
}

/// Starts a timer when its condition begins to hold, and clears it when the condition ends.
pub(super) fn run_timer<T: Copy>(since: &mut Option<T>, holds: bool, now: T) {
    *since = holds.then(|| since.unwrap_or(now));
}

/// The timers of all peers.
#[derive(Debug, Default, Clone)]
pub(super) struct Damping {
    peers: BTreeMap<PeerId, Timers>,
    /// By pool: the thresholds of the namespace that reacts first.
    thresholds: BTreeMap<usize, Thresholds>,
}

impl Damping {
    /// Continues from the outliers that the previous leader stored.
    pub fn resume(input: &Observation<'_>, outside: &[Outlier]) -> Self {
        let timers = |outlier: &Outlier| Timers {
            percent: outlier.percent,
            outside_since: Some(outlier.since),
            due_since_ms: outlier.due.then(|| {
                input
                    .now_ms()
                    .min(outlier.since.mesh_time_ms + input.mesh.settings().rebalance_hold_ms)
            }),
            ..Timers::default()
        };
        let peers = outside.iter().map(|outlier| (outlier.peer.clone(), timers(outlier)));
        Self {
            peers: peers.collect(),
            thresholds: BTreeMap::new(),
        }
    }

    /// Updates the timers of the peers that have reported to this leader.
    pub fn observe(&mut self, input: &Observation<'_>, unsettled: &BTreeMap<usize, Guardrail>) {
        self.thresholds = pool_thresholds(input);
        let mut before = std::mem::take(&mut self.peers);
        // Readers take equal parts of a hot key, so they leave a fuller peer too full.
        let hot = input.mesh.shards_with_readers();
        let hot_key_servers = BTreeSet::from_iter(hot.flat_map(|shard| shard.owner.iter().chain(&shard.readers)));
        let peers = input.smoothed.peers().iter().zip(input.recent.peers());
        for (peer, recent) in peers.filter(|(peer, _)| peer.has_share()) {
            let mut timers = before.remove(&peer.id).unwrap_or_default();
            if peer.condition.is_some() && peer.pool.is_some_and(|pool| !unsettled.contains_key(&pool)) {
                let limits = self.thresholds(input, peer);
                timers.update(input, peer, recent, limits, hot_key_servers.contains(&peer.id));
            }
            if timers.outside_since.is_some() || timers.due_since_ms.is_some() {
                self.peers.insert(peer.id.clone(), timers);
            }
        }
    }

    pub fn thresholds(&self, input: &Observation<'_>, peer: &PeerLoad) -> Thresholds {
        let settings = input.mesh.settings();
        let of_pool = peer.pool.and_then(|pool| self.thresholds.get(&pool).copied());
        of_pool.unwrap_or(Thresholds {
            band: settings.rebalance_band_percent,
            trigger: settings.rebalance_trigger_percent,
        })
    }

    /// Returns the peers outside their band.
    pub fn outside(&self) -> impl Iterator<Item = (&PeerId, &Timers)> {
        self.peers.iter().filter(|(_, timers)| timers.outside_since.is_some())
    }

    /// Returns the due peers that are outside their band.
    pub fn due(&self) -> impl Iterator<Item = (&PeerId, &Timers)> {
        self.outside().filter(|(_, timers)| timers.due_since_ms.is_some())
    }

    /// Returns true if a peer outside its band is due, or has been beyond the trigger lately.
    pub fn is_investigating(&self, input: &Observation<'_>) -> bool {
        let is_recent = |beyond_ms| input.elapsed_ms(beyond_ms) < INVESTIGATE_MS;
        self.outside()
            .any(|(_, timers)| timers.due_since_ms.is_some() || timers.last_beyond_ms.is_some_and(is_recent))
    }

    pub fn is_outside(&self, peer: &PeerId) -> bool {
        self.peers
            .get(peer)
            .is_some_and(|timers| timers.outside_since.is_some())
    }

    pub fn is_due(&self, peer: &PeerId) -> bool {
        self.peers.get(peer).is_some_and(|timers| timers.due_since_ms.is_some())
    }

    /// Returns the rule that keeps a peer from being due; none if it is due.
    pub fn guardrail(&self, input: &Observation<'_>, id: &PeerId) -> Option<Guardrail> {
        let peer = input.recent.peer(id).filter(|_| !self.is_due(id))?;
        let timers = self.peers.get(id).cloned().unwrap_or_default();
        let (distance, trigger) = (
            Deviation::of(input.recent, peer).percent,
            self.thresholds(input, peer).trigger,
        );
        let hold = timers
            .hold(input)
            .filter(|_| timers.beyond_since_ms.is_some() || distance > trigger);
        Some(
            hold.unwrap_or(Guardrail::new(GuardrailRule::Trigger, distance, trigger))
                .for_peer(id),
        )
    }
}

fn pool_thresholds(input: &Observation<'_>) -> BTreeMap<usize, Thresholds> {
    let mut pools = BTreeMap::new();
    for namespace in input.mesh.namespaces_after(None) {
        let policy = Policy::of(input.mesh, namespace);
        let Some(pool) = input.smoothed.namespace_pool(&namespace.id).filter(|_| policy.enabled) else {
            continue;
        };
        let (band, trigger) = (policy.band_percent, policy.trigger_percent);
        let lowest = pools.entry(pool).or_insert(Thresholds { band, trigger });
        *lowest = Thresholds {
            band: band.min(lowest.band),
            trigger: trigger.min(lowest.trigger),
        };
    }
    pools
}
