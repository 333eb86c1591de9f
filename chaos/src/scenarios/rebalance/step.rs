//! Recognises the revisions that advance a plan, a move or the controller.

use std::{fmt, time::Duration};

use statemachine::{
    Change, Revision, Unit,
    record::{MoveStep, Plan, PlanState, Rebalancer, RebalancerState, Record, Shard},
};

/// A revision with at least one [`Transition`].
#[derive(Debug, Clone)]
pub struct Step {
    /// The revision.
    pub revision: Revision,
    /// The simulated time at which the first node applied it.
    pub at: Duration,
    /// The records that it changed.
    pub changes: Vec<Change>,
}

/// A persisted change from which a new leader has to continue.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Transition {
    /// The controller entered this state.
    Controller(RebalancerState),
    /// The controller stored a due peer or a newcomer.
    PeerListed,
    /// A plan entered this state.
    Plan(PlanState),
    /// A plan was paused.
    Paused,
    /// A plan was resumed.
    Resumed,
    /// A plan's progress or throttle changed.
    PlanAdvanced,
    /// A move entered this step.
    Move(MoveStep),
    /// A shard changed its owner or its epoch.
    Switched,
    /// A move ended, and the shard kept its owner.
    Abandoned,
}

impl Step {
    pub(super) fn of(unit: &Unit, at: Duration) -> Option<Self> {
        let step = Self {
            revision: unit.position.revision,
            at,
            changes: unit.changes().to_vec(),
        };
        let is_step = step.transitions().next().is_some();
        is_step.then_some(step)
    }

    /// Returns its transitions.
    pub fn transitions(&self) -> impl Iterator<Item = Transition> {
        self.changes
            .iter()
            .filter_map(|change| match (&change.before, change.after.as_ref()?) {
                (Some(Record::Shard(before)), Record::Shard(after)) => shard_transition(before, after),
                (Some(Record::Plan(before)), Record::Plan(after)) => Some(plan_transition(before, after)),
                (None, Record::Plan(plan)) => Some(Transition::Plan(plan.state)),
                (Some(Record::Rebalancer(before)), Record::Rebalancer(after)) => controller_transition(before, after),
                (None, Record::Rebalancer(after)) => controller_transition(&Rebalancer::default(), after),
                _ => None,
            })
    }

    /// Returns each changed shard before and after the step.
    pub(super) fn shards(&self) -> impl Iterator<Item = (&Shard, &Shard)> {
        self.changes
            .iter()
            .filter_map(|change| match (&change.before, &change.after) {
                (Some(Record::Shard(before)), Some(Record::Shard(after))) => Some((&**before, &**after)),
                _ => None,
            })
    }

    /// Returns the records that it wrote.
    pub(super) fn written(&self) -> impl Iterator<Item = &Record> {
        self.changes.iter().filter_map(|change| change.after.as_ref())
    }
}

fn shard_transition(before: &Shard, after: &Shard) -> Option<Transition> {
    if (&before.owner, before.epoch) != (&after.owner, after.epoch) {
        return Some(Transition::Switched);
    }
    let transition = after
        .moving
        .as_ref()
        .map_or(Transition::Abandoned, |moving| Transition::Move(moving.step));
    (before.moving != after.moving).then_some(transition)
}

fn plan_transition(before: &Plan, after: &Plan) -> Transition {
    match (before.paused, after.paused) {
        _ if before.state != after.state => Transition::Plan(after.state),
        (false, true) => Transition::Paused,
        (true, false) => Transition::Resumed,
        _ => Transition::PlanAdvanced,
    }
}

/// Ignores percentages and guardrails. A new leader restarts the hold time and stores that, so the failovers would never end.
fn controller_transition(before: &Rebalancer, after: &Rebalancer) -> Option<Transition> {
    let listed = |record: &Rebalancer| {
        record.findings.outside.iter().filter(|outlier| outlier.due).count() + record.findings.newcomers.len()
    };
    if before.state != after.state {
        return Some(Transition::Controller(after.state));
    }
    (listed(after) > listed(before)).then_some(Transition::PeerListed)
}

impl fmt::Display for Transition {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Controller(state) => write!(f, "controller {}", state.as_str()),
            Self::PeerListed => f.write_str("peer listed"),
            Self::Plan(state) => write!(f, "plan {}", state.as_str()),
            Self::Paused => f.write_str("plan paused"),
            Self::Resumed => f.write_str("plan resumed"),
            Self::PlanAdvanced => f.write_str("plan advanced"),
            Self::Move(step) => write!(f, "move {}", step.as_str()),
            Self::Switched => f.write_str("move switched"),
            Self::Abandoned => f.write_str("move abandoned"),
        }
    }
}

impl fmt::Display for Step {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let transitions: Vec<_> = self.transitions().map(|transition| transition.to_string()).collect();
        write!(f, "revision {}: {}", self.revision, transitions.join(", "))?;
        self.written().try_for_each(|record| match record {
            Record::Shard(shard) => write!(f, " [{}]", shard.id),
            Record::Plan(plan) => plan
                .throttled
                .iter()
                .try_for_each(|hit| write!(f, " [{}]", hit.rule.name())),
            _ => Ok(()),
        })
    }
}
