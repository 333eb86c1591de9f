//! Detects latency that doubles on a peer while shards move to it or from it.

use std::collections::{BTreeMap, BTreeSet};

use super::{Observation, damping::run_timer};
use crate::{
    PeerId,
    load::{Exclusion, LATENCY_P99_US, lookup_in_order},
    record::{Guardrail, GuardrailRule},
};

/// A rise on a peer that receives shards has to last this long.
const TARGET_RISE_MS: u64 = 5_000;
/// A rise on a peer that only gives shards has to last longer: its overload is the likelier cause.
const SOURCE_RISE_MS: u64 = 30_000;

/// The latency of one peer, in microseconds.
#[derive(Debug, Default, Clone)]
struct PeerLatency {
    /// The latest reports, newest first.
    samples: [u64; 3],
    sampled_ms: u64,
    /// Fixed when the peer's shards begin to move, and cleared when they stop.
    limit: Option<u64>,
    high_since_ms: Option<u64>,
}

/// The latency of the peers that report it.
#[derive(Debug, Default, Clone)]
pub(super) struct Latencies {
    peers: BTreeMap<PeerId, PeerLatency>,
    rises: BTreeMap<PeerId, Guardrail>,
}

impl Latencies {
    /// Continues the throttles that the previous leader stored. Otherwise the raised latency would become the baseline.
    pub fn resume<'a>(guardrails: impl Iterator<Item = &'a Guardrail>) -> Self {
        let rises = guardrails.filter(|guardrail| guardrail.rule == GuardrailRule::LatencyRise);
        let peers = rises.filter_map(|rise| {
            let latency = PeerLatency {
                samples: [rise.measured; 3],
                sampled_ms: 0,
                limit: Some(rise.limit),
                high_since_ms: Some(0),
            };
            Some((rise.peer.clone()?, latency))
        });
        Self {
            peers: peers.collect(),
            rises: BTreeMap::new(),
        }
    }

    /// Samples the reports. Newcomers are watched between their fills too, because one fill may be over in a moment.
    pub fn observe<'a>(&mut self, input: &Observation<'a>, newcomers: impl Iterator<Item = &'a PeerId>) {
        let executing = input.mesh.executing_plans();
        let bodies = Vec::from_iter(executing.filter_map(|plan| input.mesh.plan_body(&plan.id)));
        let moves = bodies.iter().flat_map(|body| &body.moves);
        let mut watched: BTreeMap<&PeerId, u64> =
            moves.clone().map(|planned| (&planned.from, SOURCE_RISE_MS)).collect();
        watched.extend(
            moves
                .map(|planned| &planned.to)
                .chain(newcomers)
                .map(|peer| (peer, TARGET_RISE_MS)),
        );
        self.set_limits(input, &watched);
        self.sample(input);
        self.rises.clear();
        let pools = BTreeSet::from_iter(watched.keys().map(|id| input.pool_of(id)));
        let pools = pools.into_iter().filter(|_| input.recent.is_complete());
        let medians = BTreeMap::from_iter(pools.map(|pool| (pool, self.median(input, pool))));
        for (id, peer) in &mut self.peers {
            let (Some(limit), Some(rise_ms)) = (peer.limit, watched.get(id)) else {
                (peer.limit, peer.high_since_ms) = (None, None);
                continue;
            };
            // A rise ends only well below the limit, so that noise does not lift the throttle.
            let threshold = if peer.high_since_ms.is_some() {
                limit - limit / 5
            } else {
                limit
            };
            // If the whole pool has slowed down, it needs the target all the more.
            let median = medians.get(&input.pool_of(id)).filter(|_| *rise_ms == TARGET_RISE_MS);
            let threshold = threshold.max(median.map_or(0, |median| median.saturating_add(median / 2)));
            run_timer(&mut peer.high_since_ms, peer.samples[0] >= threshold, input.now_ms());
            // Without a throttle, moves to an unfit target would be skipped for good.
            let is_unfit = input
                .recent
                .peer(id)
                .is_some_and(|peer| peer.exclusion == Some(Exclusion::Unfit));
            let rise_ms = if is_unfit && *rise_ms == TARGET_RISE_MS {
                0
            } else {
                *rise_ms
            };
            if peer
                .high_since_ms
                .is_some_and(|since_ms| input.elapsed_ms(since_ms) >= rise_ms)
            {
                let rise = Guardrail::new(GuardrailRule::LatencyRise, peer.highest(), limit);
                self.rises.insert(id.clone(), rise.for_peer(id));
            }
        }
    }

    /// Returns the guardrail of a peer whose latency has risen.
    pub fn rise(&self, peer: &PeerId) -> Option<Guardrail> {
        self.rises.get(peer).cloned()
    }

    /// Sets the limit of newly watched peers to twice their earlier latency.
    ///
    /// An idle peer is fast, and slows down to its pool's level as it is filled. So the pool's median bounds the limit.
    fn set_limits(&mut self, input: &Observation<'_>, watched: &BTreeMap<&PeerId, u64>) {
        let mut medians = BTreeMap::new();
        for &id in watched.keys() {
            let known = self.peers.get(id);
            if known.is_some_and(|peer| peer.limit.is_some()) || (known.is_none() && input.mesh.owned_count(id) > 0) {
                continue;
            }
            let pool = input.pool_of(id);
            let median = *medians.entry(pool).or_insert_with(|| self.median(input, pool));
            let own = known.map_or(0, PeerLatency::highest);
            let baseline = own.max(if own == 0 { median } else { median - median / 4 });
            if baseline > 0 {
                self.peers.entry(id.clone()).or_default().limit = Some(baseline.saturating_mul(2));
            }
        }
    }

    /// Returns the median latency of a pool's peers that own shards; 0 if none reports it.
    fn median(&self, input: &Observation<'_>, pool: Option<usize>) -> u64 {
        let serving = input
            .recent
            .peers()
            .iter()
            .filter(|peer| peer.pool == pool && peer.shards > 0);
        let mut latencies: Vec<u64> = serving
            .filter_map(|peer| Some(self.peers.get(&peer.id)?.highest()))
            .filter(|latency| *latency > 0)
            .collect();
        latencies.sort_unstable();
        latencies
            .get(latencies.len().saturating_sub(1) / 2)
            .copied()
            .unwrap_or_default()
    }

    fn sample(&mut self, input: &Observation<'_>) {
        for (id, heartbeat) in input.reports {
            let latency = heartbeat
                .report
                .telemetry
                .get(LATENCY_P99_US)
                .copied()
                .unwrap_or_default();
            if latency == 0 && !self.peers.contains_key(id) {
                continue;
            }
            let peer = self.peers.entry(id.clone()).or_default();
            if peer.sampled_ms != heartbeat.last_ms {
                peer.samples.rotate_right(1);
                (peer.samples[0], peer.sampled_ms) = (latency, heartbeat.last_ms);
            }
        }
        // The last report of a dead or stopped peer must not throttle a plan forever.
        let mut has_share = lookup_in_order(input.recent.peers().iter().map(|peer| (&peer.id, peer.has_share())));
        self.peers.retain(|id, _| has_share(id) == Some(true));
    }
}

impl PeerLatency {
    fn highest(&self) -> u64 {
        self.samples.into_iter().max().unwrap_or_default()
    }
}
