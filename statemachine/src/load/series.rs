//! One additive scorer's estimate for every shard.
//!
//! Estimates are kept per shard, so they travel with a move. History kept per peer would still show a relieved peer
//! as overloaded, and the rebalancer would overshoot.

use std::collections::BTreeMap;

use super::{
    Scorer,
    figures::{Figure, PeerInput},
    inheritance::inherit,
    ownership::{Changes, LastMove, Ownership},
    sample::{Sample, Split, reader_load},
    smoothing::{Estimate, GAIN_FULL, Gauge, Horizon, Smoother, TIME_CONSTANT_MS},
    swings::Swings,
};
use crate::{
    NamespaceId, Revision,
    presence::{HeartbeatState, Reports, Terms},
    record::Health,
};

/// Estimates are fixed-point numbers: a peer's load may be smaller than its number of shards.
pub(super) const FRACTION_BITS: u32 = 16;
/// Marks a shard that no report has covered.
pub(super) const UNKNOWN: Estimate = Estimate::of(u64::MAX);
/// Smoothing ends once a peer's figures have been constant for this long.
const CONVERGED_AFTER_MS: u64 = 4 * TIME_CONSTANT_MS;

/// The longest period over which the SDK averages load.
const MEASURED_OVER_MS: u64 = 6_000;
/// The estimates of an owner's shards stand in for its missing figure for this long.
const STAND_IN_MS: u64 = 30_000;

/// The sum over those shards of a peer that have an estimate.
#[derive(Debug, Default, Clone, Copy)]
pub(super) struct PeerSum {
    pub shards: u64,
    pub load: Estimate,
}

/// One scorer's estimates.
#[derive(Debug, Default, Clone)]
pub(super) struct Series {
    pub shards: BTreeMap<NamespaceId, Vec<Estimate>>,
    /// One per peer.
    pub sums: Vec<PeerSum>,
    /// One per peer.
    pub figures: Vec<Figure>,
    pub swings: Swings,
    /// One per peer.
    histories: Vec<History>,
}

/// The inputs of one observation.
pub(super) struct Observation<'a> {
    pub peers: &'a [PeerInput<'a>],
    pub ownership: &'a Ownership,
    pub changes: &'a Changes,
    pub reports: &'a Reports,
    pub terms: Terms,
}

/// The smoothing state of one peer.
#[derive(Debug, Default, Clone)]
struct History {
    capacity: Gauge,
    /// The load of the shards that the peer only reads.
    reader_load: Gauge,
    /// Mesh time of the latest load by range that was sampled.
    ranges_ms: Option<u64>,
    smoother: Smoother,
    sample: Sample,
    constant_since_ms: u64,
    /// True if the smoothed estimates equal `sample`, so that the same sample again changes nothing.
    converged: bool,
    /// Mesh time since which the peer has owned shards without reporting the figure.
    missing_since_ms: Option<u64>,
}

impl Series {
    /// Samples the new reports. Returns true if an estimate or an owner may have changed.
    pub fn observe(&mut self, scorer: &dyn Scorer, mut figures: Vec<Figure>, observation: &Observation<'_>) -> bool {
        let Observation { ownership, changes, .. } = *observation;
        let moved = changes.records || changes.owners || self.sums.is_empty();
        if moved {
            self.resize(observation);
            self.update_sums(ownership);
        }
        for (input, figure) in observation.peers.iter().zip(&mut figures) {
            *figure = self.histories[input.index].bridge_gap(*figure, input, self.sums[input.index]);
        }
        let inputs = observation.peers.iter().zip(&figures);
        let splits = inputs.map(|(input, figure)| self.sample(scorer, input, *figure, observation));
        let splits: Vec<Option<Split>> = splits.collect();
        self.figures = figures;
        let sampled = splits.iter().any(Option::is_some);
        if sampled {
            self.apply(&splits, ownership);
            self.update_sums(ownership);
        }
        moved || sampled
    }

    /// Samples one peer's report. Returns `None` if it changes no estimate of a shard.
    fn sample(
        &mut self,
        scorer: &dyn Scorer,
        input: &PeerInput<'_>,
        figure: Figure,
        observation: &Observation<'_>,
    ) -> Option<Split> {
        let Observation { ownership, terms, .. } = *observation;
        let index = input.index;
        let (history, sum) = (&mut self.histories[index], self.sums[index]);
        if self.swings.is_erratic(index) {
            history.reader_load = Gauge::default();
            return (sum.shards > 0).then_some(Split::FORGET);
        }
        let (heartbeat, (mut load, capacity)) = input.heartbeat.zip(figure.valid())?;
        let mut is_new = input.is_new || history.capacity.get(Horizon::Recent).is_none();
        if is_new {
            history.capacity.sample(capacity, heartbeat.last_ms);
        }
        let ranges = heartbeat.ranges.as_deref().filter(|_| scorer.uses_range_loads());
        if let Some(ranges) = ranges {
            // A later heartbeat does not show which shards caused a change of load.
            is_new = history.ranges_ms.replace(ranges.at_ms) != Some(ranges.at_ms);
        }
        if is_new || sum.shards == 0 {
            let on_readers = ranges.map_or(0, |ranges| reader_load(ranges, load, &input.peer.id, ownership));
            load -= on_readers;
            if on_readers == 0 {
                history.reader_load = Gauge::default();
            } else if is_new {
                history
                    .reader_load
                    .sample(on_readers << FRACTION_BITS, heartbeat.last_ms);
            }
        }
        if input.shards == 0 {
            history.smoother = Smoother::inheriting(heartbeat.last_ms);
            return None;
        }
        // If a peer fell silent before it measured its shards, their load is unknown, and not zero.
        let is_unmeasured = load == 0 && (sum.shards == 0 || history.smoother.is_empty());
        if is_unmeasured && matches!(input.peer.health, Health::Suspect | Health::Dead) {
            return (sum.shards > 0).then_some(Split::FORGET);
        }
        // An outdated report is still better than no estimate at all.
        if sum.shards > 0 && !(is_new && is_report_current(heartbeat, ownership.last_moves[index], terms)) {
            return None;
        }
        let sample = Sample::new(scorer, (&heartbeat.report, ranges), load, index, ownership);
        let smoothed = (sum.shards == input.shards).then_some(sum.load.smoothed);
        let gain = history.record(sample, smoothed, heartbeat.last_ms, terms)?;
        Some(history.sample.split(index, input.shards, gain, ownership))
    }

    /// Returns the estimate for the shards that a peer only reads.
    pub fn reader_load(&self, peer: usize, horizon: Horizon) -> u64 {
        self.histories[peer].reader_load.get(horizon).unwrap_or_default()
    }

    pub fn capacity(&self, peer: usize, horizon: Horizon) -> Option<u64> {
        self.histories.get(peer)?.capacity.get(horizon)
    }

    /// Gives `shards` the shape of the table of owners, and forgets peers that are gone.
    fn resize(&mut self, observation: &Observation<'_>) {
        for id in &observation.changes.deleted {
            self.shards.remove(id);
        }
        for (id, owners) in &observation.ownership.owners {
            self.shards.entry(id.clone()).or_default().resize(owners.len(), UNKNOWN);
        }
        for (id, resize) in &observation.changes.resizes {
            if let Some(estimates) = self.shards.get_mut(id) {
                inherit(estimates, resize, observation.reports);
            }
        }
        observation.changes.renumber(&mut self.histories);
        self.histories.resize_with(observation.peers.len(), History::default);
    }

    /// Calls `visit` with the index of every shard's owner, and the shard's estimate.
    fn for_each(&mut self, ownership: &Ownership, mut visit: impl FnMut(usize, &mut Estimate)) {
        for (estimates, owners) in self.shards.values_mut().zip(ownership.owners.values()) {
            for (estimate, owner) in estimates.iter_mut().zip(owners) {
                visit(*owner as usize, estimate);
            }
        }
    }

    fn update_sums(&mut self, ownership: &Ownership) {
        let mut sums = vec![PeerSum::default(); ownership.peer_count()];
        self.for_each(ownership, |owner, estimate| {
            if let Some(sum) = sums.get_mut(owner)
                && *estimate != UNKNOWN
            {
                sum.shards += 1;
                sum.load.recent = sum.load.recent.saturating_add(estimate.recent);
                sum.load.smoothed = sum.load.smoothed.saturating_add(estimate.smoothed);
            }
        });
        self.sums = sums;
    }

    fn apply(&mut self, splits: &[Option<Split>], ownership: &Ownership) {
        for (estimates, (id, owners)) in self.shards.values_mut().zip(&ownership.owners) {
            let weights = ownership.weights.get(id);
            for (index, (estimate, owner)) in estimates.iter_mut().zip(owners).enumerate() {
                if let Some(Some(split)) = splits.get(*owner as usize) {
                    estimate.recent = split.unlisted(weights.map(|weights| weights[index]));
                }
            }
        }
        for (id, load) in splits.iter().flatten().flat_map(|split| &split.listed) {
            if let Some(estimates) = self.shards.get_mut(&id.namespace) {
                estimates[id.index as usize].recent = *load;
            }
        }
        self.for_each(ownership, |owner, estimate| {
            if let Some(Some(split)) = splits.get(owner) {
                estimate.smooth(split.gain);
            }
        });
    }
}

/// Returns true if a report describes the shards that the peer has had since its last move.
fn is_report_current(heartbeat: &HeartbeatState, last_move: LastMove, terms: Terms) -> bool {
    let revision = heartbeat.report.seen_revision;
    // Peers without the SDK may send no revision, or always the same.
    let wait_ms = if revision == Revision(0) || revision >= last_move.revision {
        0
    } else {
        terms.suspect_after_ms
    };
    heartbeat.last_ms >= last_move.mesh_ms.saturating_add(wait_ms)
}

impl History {
    /// Returns the figure that counts. A missing one ends the history, and is no report while estimates stand in for it.
    ///
    /// A new process reports load only after its first request. Its pool would otherwise count shards during each deploy.
    fn bridge_gap(&mut self, figure: Figure, input: &PeerInput<'_>, sum: PeerSum) -> Figure {
        let since_ms = self.missing_since_ms.take().filter(|_| input.shards > 0);
        let Some(heartbeat) = input.heartbeat.filter(|_| figure == Figure::Missing) else {
            return figure;
        };
        let since_ms = since_ms.unwrap_or(heartbeat.last_ms);
        *self = Self {
            missing_since_ms: Some(since_ms),
            ..Self::default()
        };
        if sum.shards < input.shards || heartbeat.last_ms.saturating_sub(since_ms) >= STAND_IN_MS {
            return figure;
        }
        self.smoother = Smoother::inheriting(heartbeat.last_ms);
        Figure::NoReport
    }

    /// Records a sample, and returns its gain; `None` if it changes no estimate.
    /// `smoothed` is the sum of the peer's estimates, if all its shards have one.
    fn record(&mut self, sample: Sample, smoothed: Option<u64>, now_ms: u64, terms: Terms) -> Option<u64> {
        if sample != self.sample || smoothed.is_none() {
            (self.sample, self.constant_since_ms, self.converged) = (sample, now_ms, false);
        }
        if smoothed.is_none() {
            self.smoother = Smoother::default();
        }
        // Peers average over a period, so the first reports after a move are partly about other shards.
        let period_ms = terms.heartbeat_interval_ms().max(MEASURED_OVER_MS);
        let is_clean = now_ms >= self.sample.last_move.mesh_ms.saturating_add(period_ms);
        let estimate = Estimate {
            recent: self.sample.load << FRACTION_BITS,
            smoothed: smoothed.unwrap_or_default(),
        };
        let mut gain = if is_clean {
            self.smoother.gain(estimate, now_ms)
        } else {
            0
        };
        if self.converged {
            return None;
        }
        if self.smoother.is_empty() || now_ms.saturating_sub(self.constant_since_ms) >= CONVERGED_AFTER_MS {
            gain = GAIN_FULL;
        }
        self.converged = gain == GAIN_FULL;
        Some(gain)
    }
}
