//! The settings `rebalance.weight.<scorer>`.
//!
//! Nodes may register different scorers, so apply accepts a weight for any well-formed name.

use super::{DEFINITIONS, Definition, SettingUnit, Settings};

const PREFIX: &str = "rebalance.weight.";

/// Maximum number of third-party scorers that have a weight.
pub const EXTRA_WEIGHTS_MAX: usize = 32;

/// The definition that the weights of all third-party scorers share.
pub const EXTRA_WEIGHT: Definition = Definition {
    name: "rebalance.weight.<scorer>",
    unit: SettingUnit::Count,
    default: 0,
    min: 0,
    max: 1_000,
    doc: "The weight of a third-party scorer.",
    level: 3,
};

/// Returns the scorer that a weight setting belongs to. A scorer's name has the form of an id.
#[must_use]
pub fn weighted_scorer(setting: &str) -> Option<&str> {
    setting
        .strip_prefix(PREFIX)
        .filter(|scorer| crate::base::ids::check(scorer).is_ok())
}

/// Returns the telemetry figure that a scorer named `telemetry.<figure>` reads. Every node has these scorers.
#[must_use]
pub fn weighted_telemetry(scorer: &str) -> Option<&str> {
    scorer.strip_prefix("telemetry.")
}

impl Settings {
    /// Returns the weights of the built-in scorers, and those of third parties that were set.
    pub fn scorer_weights(&self) -> impl Iterator<Item = (&str, u64)> {
        let built_in = DEFINITIONS
            .iter()
            .filter_map(|setting| Some((weighted_scorer(setting.name)?, self.get(setting.name)?)));
        let extra = self
            .extra_weights
            .iter()
            .filter_map(|(name, weight)| Some((weighted_scorer(name)?, *weight)));
        built_in.chain(extra)
    }

    /// Returns a scorer's weight; 0 for a third party's unless it was set.
    #[must_use]
    pub fn scorer_weight(&self, scorer: &str) -> u64 {
        let name = format!("{PREFIX}{scorer}");
        self.get(&name)
            .or_else(|| self.extra_weights.get(&name).copied())
            .unwrap_or_default()
    }
}
