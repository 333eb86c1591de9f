//! Describes plans and moves for people. Apply stores none of these sentences, so any release may change them.

use super::{
    execute::{FAILED_PERCENT_MAX, LATENCY_THROTTLE_MAX_MS},
    lifecycle::INVALID_PERCENT_MAX,
};
use crate::record::{
    MoveFailure, MoveReason, MoveState, PeerShare, Plan, PlanBody, PlanEnd, PlannedMove, SkipReason, Staleness,
    duration_text,
};

impl PlanBody {
    /// Returns the reason for each move, with the load of both peers before and after it.
    #[must_use]
    pub fn move_reasons(&self) -> Vec<String> {
        let mut shares = self.before.clone();
        let percent = |share: Option<PeerShare>| share.map_or(0, |share| share.percent());
        let why = |planned: &PlannedMove| {
            let [from_before, to_before] = planned.source_and_target(&shares).map(percent);
            planned.shift_load(&mut shares);
            let [from_after, to_after] = planned.source_and_target(&shares).map(percent);
            let (from, to) = (&planned.from, &planned.to);
            let reason = match planned.reason {
                MoveReason::Relieve => "source overloaded",
                MoveReason::Feed => "target underloaded",
                MoveReason::Fill => "target joined or returned",
                MoveReason::SwapOut => "swap for a lighter shard",
                MoveReason::SwapBack => "swap for a heavier shard",
                MoveReason::Undo => "rollback",
                MoveReason::Gather => "joins a cold neighbour, to merge with it",
            };
            format!("{reason}: {from} {from_before}% -> {from_after}%, {to} {to_before}% -> {to_after}% of fair share")
        };
        self.moves.iter().map(why).collect()
    }
}

impl MoveState {
    /// Returns the reason why a move was skipped or failed; empty in any other state.
    #[must_use]
    pub fn detail(self, planned: &PlannedMove) -> String {
        match self {
            Self::Pending | Self::Moving | Self::Done => String::new(),
            Self::Skipped(reason) => skip_detail(reason, planned),
            Self::Failed(MoveFailure::Refused) => {
                format!("a peer refused the move; the shard stayed on {}", planned.from)
            }
            Self::Failed(MoveFailure::TimedOut) => format!("a step timed out; the shard stayed on {}", planned.from),
            Self::Failed(MoveFailure::Cancelled) => {
                "cancelled by an operator, or because the target or the namespace went away".to_owned()
            }
        }
    }
}

fn skip_detail(reason: SkipReason, planned: &PlannedMove) -> String {
    let PlannedMove { shard, from, to, .. } = planned;
    let namespace = &shard.namespace;
    match reason {
        SkipReason::PlanEnded => "the plan ended before this move began".to_owned(),
        SkipReason::ShardDeleted => format!("the shard was split or merged, or namespace {namespace} was deleted"),
        SkipReason::ShardChanged(revision) => {
            format!("the shard moved or changed at revision {revision}; `mesh shards history {shard}` names the actor")
        }
        SkipReason::ShardHeld => "the shard was paused or disabled".to_owned(),
        SkipReason::ShardRest => "the shard was in its cooldown".to_owned(),
        SkipReason::NamespaceBusy => format!("namespace {namespace} was being reshaped"),
        SkipReason::NamespaceDisabled => format!("rebalancing was turned off for namespace {namespace}"),
        SkipReason::WindowClosed => format!("the maintenance window of namespace {namespace} was closed"),
        SkipReason::SourceLeaving => format!("{from} was draining or dead; the shard was left to the drain or repair"),
        SkipReason::TargetUnavailable => {
            format!("{to} was draining, cordoned, dead, deregistered or no longer selected")
        }
        SkipReason::TargetUnfit => format!("{to} was busy, unhealthy, stopping or in backoff"),
        SkipReason::Zone => format!("{to} was in the zone of one of the shard's copies"),
        SkipReason::Region => format!("{to} was outside the preferred region of namespace {namespace}"),
        SkipReason::HealthyCopies => "the shard had too few healthy copies".to_owned(),
        SkipReason::SwapBroken => "the other half of its swap could not run".to_owned(),
    }
}

impl Plan {
    /// Describes how the plan ended, in one sentence; empty until it has.
    #[must_use]
    pub fn outcome(&self) -> String {
        let decided = |verb: &str, actor: &str, reason: &str| match reason {
            "" => format!("{verb} by {actor}"),
            _ => format!("{verb} by {actor} ({reason})"),
        };
        let refused = |moves: &str| format!("over {FAILED_PERCENT_MAX}% of {moves} were refused or timed out");
        let cause = match &self.end {
            None => return String::new(),
            Some(PlanEnd::Completed) if self.total == 0 => return "nothing to move".to_owned(),
            Some(PlanEnd::Completed) => return self.tally(),
            Some(PlanEnd::TrialFailed) => refused("its trial moves"),
            Some(PlanEnd::MovesFailed) => refused("its moves"),
            Some(PlanEnd::DeadlinePassed) => {
                format!("its deadline passed after {}", duration_text(self.execution.active_ms))
            }
            Some(PlanEnd::HealthWorsened(guardrail)) => {
                format!(
                    "throttled for {} because {}",
                    duration_text(LATENCY_THROTTLE_MAX_MS),
                    guardrail.detail()
                )
            }
            Some(PlanEnd::Cancelled { actor, reason }) => decided("cancelled", actor, reason),
            Some(PlanEnd::Rejected { actor, reason }) => decided("rejected", actor, reason),
            Some(PlanEnd::Stale(why)) => why.detail(),
            Some(PlanEnd::Blocked(guardrail)) => format!("no shard can move: {}", guardrail.detail()),
        };
        match self.started {
            Some(_) => format!("{cause}; {}", self.tally()),
            None => cause,
        }
    }

    fn tally(&self) -> String {
        let progress = self.progress();
        let mut parts = vec![format!("{} of {} moves done", progress.done, progress.total)];
        let others = [
            (progress.moving, "in flight"),
            (progress.skipped, "skipped"),
            (progress.failed, "failed"),
        ];
        parts.extend(
            others
                .iter()
                .filter(|(count, _)| *count > 0)
                .map(|(count, word)| format!("{count} {word}")),
        );
        parts.join(", ")
    }
}

impl Staleness {
    /// Returns the cause, in one sentence.
    pub(crate) fn detail(&self) -> String {
        match self {
            Self::Expired { ttl_ms, .. } => format!("it was not approved within {}", duration_text(*ttl_ms)),
            Self::MovesInvalid { invalid, total } => format!("{invalid} of its {total} moves can no longer run"),
            Self::Superseded(other) => format!("plan {other} started first and changes the load of the same peers"),
            Self::Withdrawn => "the rebalancer withdrew it because it is no longer needed".to_owned(),
            Self::HistoryCut => "it was made before an emergency promotion".to_owned(),
        }
    }

    /// Returns the measured value and the limit.
    pub(crate) fn measure(&self) -> (String, String) {
        match self {
            Self::Expired { age_ms, ttl_ms } => (duration_text(*age_ms), duration_text(*ttl_ms)),
            Self::MovesInvalid { invalid, total } => (
                format!("{invalid} of {total} moves invalid"),
                format!("{INVALID_PERCENT_MAX}%"),
            ),
            Self::Superseded(_) | Self::Withdrawn | Self::HistoryCut => ("stale".to_owned(), "pending".to_owned()),
        }
    }
}
