//! A scorer for services that keep their shards in memory.

use statemachine::{load::Scorer, presence::Report};

/// Balances the telemetry `memory_bytes` in proportion to `memory_limit_bytes`.
pub struct Memory;

impl Scorer for Memory {
    fn name(&self) -> &str {
        "memory"
    }

    fn load(&self, report: &Report) -> Option<(u64, u64)> {
        let figure = |name| report.telemetry.get(name).copied();
        figure("memory_bytes").zip(figure("memory_limit_bytes"))
    }
}
