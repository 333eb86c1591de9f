//! Sums a run up.

use std::collections::BTreeMap;

use super::{LeaderFault, Run, Step, checks};
use crate::world::outcome::Outcome;

impl Run {
    /// Returns the coverage and the verdicts.
    #[must_use]
    pub fn outcome(&self) -> Outcome {
        let fired = LeaderFault::ALL.map(|fault| {
            let fired = self
                .failovers
                .iter()
                .filter(|failover| failover.fault == fault && failover.fired());
            format!("{} {}", fault.name(), fired.count())
        });
        let mut counts = BTreeMap::new();
        for transition in self.steps.iter().flat_map(Step::transitions) {
            *counts.entry(transition).or_insert(0) += 1;
        }
        let counts: Vec<_> = counts
            .iter()
            .map(|(transition, count)| format!("{transition} {count}"))
            .collect();
        let mut summary = vec![
            format!("{} steps; fired: {}", self.steps.len(), fired.join(", ")),
            format!("transitions: {}", counts.join(", ")),
        ];
        let waits = checks::waits(&self.steps, self.simulated);
        let longest = waits.iter().map(|(_, wait)| wait).max();
        summary.extend(longest.map(|wait| format!("the longest time from a fault to the plan's next step: {wait:?}")));
        Outcome {
            seed: self.options.seed,
            command: format!("rebalance --shards {}", self.options.shards),
            findings: self.findings.clone(),
            fired: BTreeMap::new(),
            shortfalls: self.shortfalls(),
            summary,
            simulated: self.simulated,
            record: self.record.clone(),
        }
    }
}
