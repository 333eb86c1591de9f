//! Limits the writes of the controller's record. Each write is a revision, an audit record and a watch event.

use std::collections::{BTreeMap, BTreeSet};

use super::incidents::is_incident;
use crate::{
    PeerId,
    record::{Findings, Guardrail, GuardrailRule, Rebalancer, RebalancerState},
};

/// The writes of one kind that may follow each other quickly.
const BURST: u64 = 20;
/// After a burst, a changed state, due peer or guardrail is written once in this time.
const STATUS_EVERY_MS: u64 = 60_000;
/// After a burst, other changes of the outliers are written once in this time.
const OUTLIERS_EVERY_MS: u64 = 600_000;
/// The shortest time between any write and one that only updates the outliers.
const OUTLIERS_GAP_MS: u64 = 2_000;

/// A token bucket of [`BURST`] tokens, kept as the time at which it is full again.
#[derive(Debug, Default, Clone)]
struct Bucket {
    full_ms: u64,
}

impl Bucket {
    fn take(&mut self, now_ms: u64, refill_ms: u64) -> bool {
        let full_ms = self.full_ms.max(now_ms) + refill_ms;
        let has_token = full_ms <= now_ms + BURST * refill_ms;
        if has_token {
            self.full_ms = full_ms;
        }
        has_token
    }
}

/// Rate limiter for the controller's record.
#[derive(Debug, Default, Clone)]
pub(super) struct Publisher {
    status: Bucket,
    outliers: Bucket,
    written_ms: u64,
}

impl Publisher {
    /// Returns true if the record is to be replaced now. Changes that noise cannot cause are never delayed.
    pub fn should_write(&mut self, stored: &Rebalancer, state: RebalancerState, new: &Findings, now_ms: u64) -> bool {
        let old = &stored.findings;
        let is_quiet = |state| matches!(state, RebalancerState::Steady | RebalancerState::Investigating);
        let is_step = state != stored.state && !(is_quiet(state) && is_quiet(stored.state));
        // Load shifts with every move of a plan, and the plan's own progress shows that.
        let is_executing = state == RebalancerState::Executing;
        let hits_differ = |test: fn(GuardrailRule) -> bool| hits(old, test) != hits(new, test);
        let should_write = if is_step || old.newcomers != new.newcomers || hits_differ(is_resumed) {
            true
        } else if state != stored.state
            || (!is_executing && due_peers(old) != due_peers(new))
            || hits_differ(|rule| rule != GuardrailRule::Hold)
        {
            self.status.take(now_ms, STATUS_EVERY_MS)
        } else {
            let has_changed = outliers_differ(old, new)
                || hits_differ(|rule| rule == GuardrailRule::Hold)
                || retries_differ(old, new);
            let gap_ms = if is_executing { STATUS_EVERY_MS } else { OUTLIERS_GAP_MS };
            has_changed && now_ms >= self.written_ms + gap_ms && self.outliers.take(now_ms, OUTLIERS_EVERY_MS)
        };
        if should_write {
            self.written_ms = now_ms;
        }
        should_write
    }
}

/// Returns true for the rules that a new leader reads from the record.
fn is_resumed(rule: GuardrailRule) -> bool {
    is_incident(rule) || matches!(rule, GuardrailRule::IncidentRest | GuardrailRule::LatencyRise)
}

fn hits(findings: &Findings, test: fn(GuardrailRule) -> bool) -> BTreeSet<(GuardrailRule, Option<&PeerId>)> {
    let guardrails = findings.guardrails.iter().filter(|guardrail| test(guardrail.rule));
    guardrails
        .map(|guardrail| (guardrail.rule, guardrail.peer.as_ref()))
        .collect()
}

fn due_peers(findings: &Findings) -> BTreeSet<&PeerId> {
    findings
        .outside
        .iter()
        .filter(|outlier| outlier.due)
        .map(|outlier| &outlier.peer)
        .collect()
}

/// Returns true if other peers are outside their band, or if the load of one has changed by a tenth.
fn outliers_differ(old: &Findings, new: &Findings) -> bool {
    let stored: BTreeMap<&PeerId, u32> = old
        .outside
        .iter()
        .map(|outlier| (&outlier.peer, outlier.percent))
        .collect();
    let is_close = |before: u32, after: u32| before.abs_diff(after) < before.max(100) / 10;
    old.outside_count != new.outside_count
        || new.outside.iter().any(|outlier| {
            !stored
                .get(&outlier.peer)
                .is_some_and(|before| is_close(*before, outlier.percent))
        })
}

/// Returns true if a wait ends at a clearly different time than the record shows.
fn retries_differ(old: &Findings, new: &Findings) -> bool {
    let retry_ms = |guardrail: &Guardrail| guardrail.retry_wall_ms.unwrap_or_default();
    let mut pairs = old.guardrails.iter().zip(&new.guardrails);
    pairs.any(|(old, new)| old.is_same_hit(new) && retry_ms(old).abs_diff(retry_ms(new)) > STATUS_EVERY_MS / 6)
}
