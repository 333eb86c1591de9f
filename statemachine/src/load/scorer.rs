//! The scorer interface, and the registry that a node fills at start-up.

use std::{cell::RefCell, collections::BTreeMap, fmt, sync::Arc};

use super::builtin;
use crate::{
    presence::{HotShard, Report},
    record::{Settings, weighted_scorer, weighted_telemetry},
};

/// The fitness of a healthy peer.
pub const FITNESS_FULL: u64 = 1_000;
/// A peer with a lower fitness receives no shards, unless its pool has no fit peer.
pub const FITNESS_MIN: u64 = 500;

/// Turns a peer's heartbeat into load, fitness, or both.
///
/// A scorer counts while the setting `rebalance.weight.<name>` is above 0. The leader calls it for every peer
/// about once a second, so it must be fast and must not block.
/// If it panics, the leader uses only the built-in scorers for a minute, and makes no automatic plan for load.
pub trait Scorer: Send + Sync + 'static {
    /// Returns the name in the scorer's weight setting.
    fn name(&self) -> &str;

    /// Returns the peer's load and capacity, or `None` if the report lacks them.
    ///
    /// The load must be a sum over the peer's shards. If a capacity is 0, shares go by the peers' weights.
    /// The scorer counts in a pool only if all peers that own shards report the load.
    fn load(&self, _report: &Report) -> Option<(u64, u64)> {
        None
    }

    /// Returns the shards whose part of [`Scorer::load`] is known. The rest is split evenly over the other shards.
    fn hottest(&self, _report: &Report) -> Vec<HotShard> {
        Vec::new()
    }

    /// Returns true if the heartbeats' `range_loads` are parts of [`Scorer::load`]. Otherwise elastic shards count by width.
    fn uses_range_loads(&self) -> bool {
        false
    }

    /// Returns the thousandths of the peer's capacity that count, up to [`FITNESS_FULL`].
    fn fitness(&self, _report: &Report, _fleet: &Fleet<'_>) -> u64 {
        FITNESS_FULL
    }

    /// Returns true if every shard has the same load, whatever the peers report.
    fn counts_shards(&self) -> bool {
        false
    }
}

/// The latest reports of a pool's peers, to compare one peer with.
#[derive(Debug, Default)]
pub struct Fleet<'a> {
    reports: Vec<&'a Report>,
    /// Sorted values by telemetry name, computed on first use.
    sorted: RefCell<BTreeMap<String, Vec<u64>>>,
}

impl<'a> Fleet<'a> {
    /// Creates a fleet of these reports.
    #[must_use]
    pub fn new(reports: Vec<&'a Report>) -> Self {
        Self {
            reports,
            sorted: RefCell::default(),
        }
    }

    /// Returns the lower median of a telemetry value, over the peers that report at least `min`.
    #[must_use]
    pub fn median(&self, name: &str, min: u64) -> Option<u64> {
        let mut sorted = self.sorted.borrow_mut();
        let values = sorted.entry(name.to_owned()).or_insert_with(|| {
            let reported = self.reports.iter().filter_map(|report| report.telemetry.get(name));
            let mut values: Vec<u64> = reported.copied().collect();
            values.sort_unstable();
            values
        });
        lower_median(&values[values.partition_point(|value| *value < min)..])
    }
}

/// Returns the lower median of sorted values. Of two peers, the one with the larger figure is then the outlier.
pub(super) fn lower_median(sorted: &[u64]) -> Option<u64> {
    sorted.get(sorted.len().checked_sub(1)? / 2).copied()
}

/// The reason why a scorer cannot be registered.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum RegisterError {
    /// The name cannot be part of a setting's name.
    #[error("cannot register scorer `{0}`: the name is not valid; use a short name of a-z, 0-9 and `_`")]
    InvalidName(String),
    /// Another scorer has the name.
    #[error("cannot register scorer `{0}`: the name is taken; choose another")]
    NameTaken(String),
}

/// The scorers of a node. The default has the built-in ones: `count`, `load`, `backlog`, `latency` and `errors`.
///
/// A scorer `telemetry.<figure>` needs no registration. It takes that figure of the heartbeats as load.
#[derive(Clone)]
pub struct Scorers {
    active: BTreeMap<String, Arc<dyn Scorer>>,
    /// The names of registered scorers that must not be called.
    suspended: Vec<String>,
}

impl Default for Scorers {
    fn default() -> Self {
        Self {
            active: builtin::all().map(|scorer| (scorer.name().to_owned(), scorer)).into(),
            suspended: Vec::new(),
        }
    }
}

impl fmt::Debug for Scorers {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_list().entries(self.names()).finish()
    }
}

impl Scorers {
    /// Adds a scorer. It has no effect until an operator gives it a weight.
    ///
    /// # Errors
    /// The name is not valid, or is taken.
    pub fn register(&mut self, scorer: impl Scorer) -> Result<(), RegisterError> {
        let name = scorer.name().to_owned();
        if self.names().any(|taken| taken == name) {
            return Err(RegisterError::NameTaken(name));
        }
        if weighted_scorer(&format!("rebalance.weight.{name}")).is_none() {
            return Err(RegisterError::InvalidName(name));
        }
        self.active.insert(name, Arc::new(scorer));
        Ok(())
    }

    /// Returns the scorers' names in order, the suspended ones last.
    pub fn names(&self) -> impl Iterator<Item = &str> {
        self.active.keys().chain(&self.suspended).map(String::as_str)
    }

    /// Returns a copy in which all but the built-in scorers are suspended.
    #[must_use]
    pub fn built_in_only(&self) -> Self {
        let active = Self::default().active;
        let others = self.names().filter(|name| !active.contains_key(*name));
        let suspended = others.map(str::to_owned).collect();
        Self { active, suspended }
    }

    /// Returns the names of the suspended scorers whose weight is above 0.
    #[must_use]
    pub fn suspended(&self, settings: &Settings) -> Vec<&str> {
        let names = self.suspended.iter().map(String::as_str);
        names.filter(|name| settings.scorer_weight(name) > 0).collect()
    }

    /// Returns the scorers whose weight is above 0.
    pub(super) fn weighted<'a>(&'a self, settings: &'a Settings) -> Vec<WeightedScorer<'a>> {
        let mut scorers = BTreeMap::new();
        for (name, weight) in settings.scorer_weights().filter(|(_, weight)| *weight > 0) {
            let scorer: Arc<dyn Scorer> = match (self.active.get(name), weighted_telemetry(name)) {
                (Some(registered), _) => Arc::clone(registered),
                (None, Some(figure)) => Arc::new(builtin::TelemetryLoad::new(name, figure)),
                (None, None) => continue,
            };
            scorers.insert(name, WeightedScorer { name, scorer, weight });
        }
        scorers.into_values().collect()
    }
}

/// A scorer with its weight.
pub(super) struct WeightedScorer<'a> {
    pub name: &'a str,
    pub scorer: Arc<dyn Scorer>,
    pub weight: u64,
}

impl WeightedScorer<'_> {
    /// Returns a peer's fitness. A weight below 100 applies that percentage of the scorer's penalty.
    pub fn fitness(&self, report: &Report, fleet: &Fleet<'_>) -> u64 {
        let penalty = FITNESS_FULL.saturating_sub(self.scorer.fitness(report, fleet));
        FITNESS_FULL - penalty * self.weight.min(100) / 100
    }
}
