//! The head of a rebalance plan: its state and progress. The moves are in its [`PlanBody`](super::PlanBody).

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::{Approvers, Guardrail, Meta, Scope};
use crate::{NamespaceId, PlanId, Revision, Stamp};

/// The state of a plan.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum PlanState {
    /// It waits for approval.
    Pending,
    /// Its moves run, unless it is paused or throttled.
    Executing,
    /// All of its moves have ended.
    Completed,
    /// The rebalancer stopped it.
    Failed,
    /// An operator stopped it.
    Cancelled,
    /// An approver rejected it.
    Rejected,
    /// It expired, or the mesh changed too much, before it was approved.
    Stale,
}

impl PlanState {
    /// Returns the state's name in lower case.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Pending => "pending",
            Self::Executing => "executing",
            Self::Completed => "completed",
            Self::Failed => "failed",
            Self::Cancelled => "cancelled",
            Self::Rejected => "rejected",
            Self::Stale => "stale",
        }
    }

    /// Returns true if the plan will begin no more moves.
    #[must_use]
    pub const fn has_ended(self) -> bool {
        !matches!(self, Self::Pending | Self::Executing)
    }
}

/// An operator's request about an existing plan.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum PlanVerb {
    /// `rebalance.approve`
    Approve,
    /// `rebalance.reject`
    Reject,
    /// `rebalance.cancel`
    Cancel,
    /// `rebalance.pause`
    Pause,
    /// `rebalance.resume`
    Resume,
    /// `rebalance.rollback`
    Rollback,
}

impl PlanVerb {
    pub(crate) const fn as_str(self) -> &'static str {
        match self {
            Self::Approve => "approve",
            Self::Reject => "reject",
            Self::Cancel => "cancel",
            Self::Pause => "pause",
            Self::Resume => "resume",
            Self::Rollback => "roll back",
        }
    }

    /// Names the states in which the verb takes effect.
    pub(crate) const fn required_states(self) -> &'static str {
        match self {
            Self::Approve | Self::Reject => "pending",
            Self::Cancel => "pending or executing",
            Self::Pause | Self::Resume => "executing",
            Self::Rollback => "ended",
        }
    }

    /// Returns false if the verb is refused as `plan_transition`.
    ///
    /// Approving a stale plan has a refusal of its own, and cancelling a plan again changes nothing.
    pub(crate) fn accepts(self, state: PlanState) -> bool {
        match self {
            Self::Approve => matches!(state, PlanState::Pending | PlanState::Stale),
            Self::Reject => state == PlanState::Pending,
            Self::Cancel => !state.has_ended() || state == PlanState::Cancelled,
            Self::Pause | Self::Resume => state == PlanState::Executing,
            Self::Rollback => state.has_ended(),
        }
    }
}

/// The goal of a plan.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum PlanPurpose {
    /// Brings peers back into their band.
    Load,
    /// Fills peers that joined or returned.
    Newcomers,
    /// Undoes another plan.
    Rollback,
}

/// The state of one move of a plan.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum MoveState {
    /// It has not begun yet.
    Pending,
    /// It has begun.
    Moving,
    /// The shard reached its target.
    Done,
    /// It never began, or its target went away.
    Skipped(SkipReason),
    /// It began, and the shard did not reach its target.
    Failed(MoveFailure),
}

/// The reason why a planned move was left out.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum SkipReason {
    /// The plan ended first.
    PlanEnded,
    /// The shard's namespace was deleted.
    ShardDeleted,
    /// The shard has another owner or epoch, or is moving. Holds the revision of its last change.
    ShardChanged(Revision),
    /// The shard is paused or disabled.
    ShardHeld,
    /// The shard is in its cooldown.
    ShardRest,
    /// The namespace is being reshaped.
    NamespaceBusy,
    /// The namespace's policy turns rebalancing off.
    NamespaceDisabled,
    /// The namespace's maintenance window is closed.
    WindowClosed,
    /// The source is dead or draining, so repair or the drain moves the shard.
    SourceLeaving,
    /// The target is deregistered, cordoned, draining, suspect, dead or no longer selected.
    TargetUnavailable,
    /// The leader found the target busy, unhealthy, stopping or in backoff.
    TargetUnfit,
    /// The target is in the zone of one of the shard's copies.
    Zone,
    /// The target is outside the namespace's preferred region.
    Region,
    /// The shard has too few healthy copies.
    HealthyCopies,
    /// The other half of its swap cannot run.
    SwapBroken,
}

/// The reason why a move that began did not reach its target.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum MoveFailure {
    /// A peer refused it.
    Refused,
    /// A step took too long.
    TimedOut,
    /// An operator cancelled it, or its namespace or, below feature level 4, its target went away. This does not count toward failing the plan.
    Cancelled,
}

/// The reason why a pending plan can no longer be approved.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Staleness {
    /// It is older than `rebalance.plan_ttl`.
    Expired {
        /// Its age, in ms of mesh time.
        age_ms: u64,
        /// The limit when it was made.
        ttl_ms: u64,
    },
    /// Too many of its moves can no longer run.
    MovesInvalid {
        /// The number of such moves.
        invalid: u32,
        /// The number of all its moves.
        total: u32,
    },
    /// This other plan started, and changes the load of the same peers.
    Superseded(PlanId),
    /// The controller no longer needs it.
    Withdrawn,
    /// An emergency promotion cut the history, which may have held its rejection.
    HistoryCut,
}

/// The reason why a plan ended.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum PlanEnd {
    /// All of its moves have ended.
    Completed,
    /// Too many moves of its trial were refused or timed out.
    TrialFailed,
    /// Too many of its moves were refused or timed out.
    MovesFailed,
    /// It ran for longer than its moves can take.
    DeadlinePassed,
    /// Latency stayed high on a peer that it touched.
    HealthWorsened(Guardrail),
    /// It was cancelled.
    Cancelled {
        /// The subject that cancelled it.
        actor: String,
        /// The reason given; may be empty.
        reason: String,
    },
    /// It was rejected.
    Rejected {
        /// The subject that rejected it.
        actor: String,
        /// The reason given; may be empty.
        reason: String,
    },
    /// It went stale.
    Stale(Staleness),
    /// It has no moves although a peer is outside its band. Holds the first rule that prevents one.
    Blocked(Guardrail),
}

impl PlanEnd {
    /// Returns the state of a plan that ended for this reason.
    #[must_use]
    pub const fn state(&self) -> PlanState {
        match self {
            Self::Completed | Self::Blocked(_) => PlanState::Completed,
            Self::TrialFailed | Self::MovesFailed | Self::DeadlinePassed | Self::HealthWorsened(_) => PlanState::Failed,
            Self::Cancelled { .. } => PlanState::Cancelled,
            Self::Rejected { .. } => PlanState::Rejected,
            Self::Stale(_) => PlanState::Stale,
        }
    }
}

/// One person's approval of a plan.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PlanApproval {
    /// The approver's subject.
    pub actor: String,
    /// The approver's scope at the time.
    pub scope: Scope,
}

/// Execution state of a plan. Moves are named by their index in the body, and begin in that order.
#[derive(Debug, Default, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Execution {
    /// The next move to begin. Every earlier move is done, unless it is in one of the three lists.
    pub cursor: u32,
    /// Moves in flight.
    pub running: BTreeSet<u32>,
    /// Moves that never began, or whose target went away.
    pub skipped: BTreeMap<u32, SkipReason>,
    /// Moves that began and did not reach their target.
    pub failed: BTreeMap<u32, MoveFailure>,
    /// The number of its moves that the concurrency limits admit at once.
    pub width: u32,
    /// Time spent executing up to `counted_ms`, without the time in which it stood paused or throttled.
    pub active_ms: u64,
    /// Mesh time up to which `active_ms` is counted.
    pub counted_ms: u64,
    /// Mesh time at which it last started or resumed, began or ended a move, or changed its throttle.
    pub progressed_ms: u64,
}

/// The number of a plan's moves in each state.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
pub struct PlanProgress {
    /// All moves.
    pub total: u32,
    /// Moves that reached their target.
    pub done: u32,
    /// Moves in flight.
    pub moving: u32,
    /// Moves that were left out.
    pub skipped: u32,
    /// Moves that began and did not reach their target.
    pub failed: u32,
}

/// The head of a rebalance plan.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Plan {
    /// Unique in the mesh; sorts by creation.
    pub id: PlanId,
    /// Its state.
    pub state: PlanState,
    /// Its goal.
    pub purpose: PlanPurpose,
    /// The namespace that it was requested for; none for the whole mesh.
    pub namespace: Option<NamespaceId>,
    /// The plan that it undoes.
    pub rollback_of: Option<PlanId>,
    /// The subject that made it.
    pub actor: String,
    /// True if the controller made it.
    pub by_controller: bool,
    /// The requester's reason.
    pub reason: String,
    /// The change ticket.
    pub ticket: String,
    /// The approvers that it needs beside the requester.
    pub approvers: Approvers,
    /// Approvals so far, in order.
    pub approvals: Vec<PlanApproval>,
    /// The number of moves in its body.
    pub total: u32,
    /// The state of its moves.
    pub execution: Execution,
    /// True if an operator paused it.
    pub paused: bool,
    /// The guardrail that keeps new moves from beginning.
    pub throttled: Option<Guardrail>,
    /// Mesh time of its creation.
    pub created_ms: u64,
    /// The time at which it goes stale if it is still pending.
    pub expires: Stamp,
    /// The time at which it began to execute.
    pub started: Option<Stamp>,
    /// The time at which it ended.
    pub finished: Option<Stamp>,
    /// The reason why it ended.
    pub end: Option<PlanEnd>,
    /// The record's version and timestamps.
    pub meta: Meta,
}

impl Plan {
    /// The share of a plan's moves that run first and alone, in percent.
    const TRIAL_PERCENT: u32 = 5;

    /// Returns the person who counts as requester. For a plan of the controller, this is its first approver.
    #[must_use]
    pub fn requester(&self) -> Option<&str> {
        match self.by_controller {
            true => self.approvals.first().map(|approval| approval.actor.as_str()),
            false => Some(&self.actor),
        }
    }

    /// Returns the state of the move at an index of the body.
    #[must_use]
    pub fn move_state(&self, index: u32) -> MoveState {
        let execution = &self.execution;
        match (execution.skipped.get(&index), execution.failed.get(&index)) {
            (Some(reason), _) => MoveState::Skipped(*reason),
            (None, Some(failure)) => MoveState::Failed(*failure),
            (None, None) if execution.running.contains(&index) => MoveState::Moving,
            (None, None) if index < execution.cursor => MoveState::Done,
            (None, None) if self.state.has_ended() => MoveState::Skipped(SkipReason::PlanEnded),
            (None, None) => MoveState::Pending,
        }
    }

    /// Counts the moves in each state.
    #[must_use]
    pub fn progress(&self) -> PlanProgress {
        let execution = &self.execution;
        let lists = [execution.running.len(), execution.skipped.len(), execution.failed.len()];
        let [moving, skipped, failed] = lists.map(|length| u32::try_from(length).unwrap_or_default());
        let not_begun = self.total.saturating_sub(execution.cursor);
        PlanProgress {
            total: self.total,
            done: execution.cursor.saturating_sub(moving + skipped + failed),
            moving,
            skipped: skipped + if self.state.has_ended() { not_begun } else { 0 },
            failed,
        }
    }

    /// Returns the number of moves that have to end before the others begin.
    #[must_use]
    pub fn trial_moves(&self) -> u32 {
        self.total.saturating_mul(Self::TRIAL_PERCENT).div_ceil(100)
    }

    /// Returns the number of rounds of concurrent moves that the first `moves` moves take.
    pub(crate) fn rounds(&self, moves: u32) -> u64 {
        let (trial, width) = (self.trial_moves().min(moves), self.execution.width.max(1));
        u64::from(trial.div_ceil(width) + (moves - trial).div_ceil(width))
    }

    /// Estimates the time left at the record's last change, in ms. None until a move has ended, and while no move may begin.
    ///
    /// It counts rounds, because the trial runs fewer moves at once than the rest. A rate per move would be too low.
    #[must_use]
    pub fn time_left_ms(&self) -> Option<u64> {
        if self.state != PlanState::Executing || self.paused || self.throttled.is_some() {
            return None;
        }
        let progress = self.progress();
        let past = self.rounds(progress.done + progress.failed);
        let all = self.rounds(self.total.saturating_sub(progress.skipped));
        self.execution
            .active_ms
            .saturating_mul(all.saturating_sub(past))
            .checked_div(past)
    }
}
