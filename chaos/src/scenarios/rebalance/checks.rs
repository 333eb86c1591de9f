//! The rebalancer's invariants. They replay the changes of shards, and compare them with the plans as first stored.

use std::{collections::BTreeMap, time::Duration};

use statemachine::{
    PeerId, PlanId,
    record::{MoveFailure, MoveState, Plan, PlanState, PlannedMove, Record, Shard, ShardId, SkipReason},
};

use super::Step;
use crate::world::findings::Findings;

/// A running plan has to make its next step within this time after a fault.
const RESUME_TIMEOUT: Duration = Duration::from_secs(10);

/// Checks the steps of a run that ended at the simulated time `end`.
#[must_use]
pub fn all(steps: &[Step], end: Duration) -> Vec<(&'static str, Findings)> {
    let mut ledger = Ledger::default();
    steps.iter().for_each(|step| ledger.replay(step));
    vec![
        ("no-lost-move", ledger.lost_moves()),
        ("no-doubled-move", ledger.doubled_moves()),
        ("approved-moves", ledger.approved),
        ("epochs", epochs(steps)),
        ("resumption", resumption(steps, end)),
    ]
}

/// A planned move, and the number of times that its shard began and finished it.
struct Tally<'a> {
    plan: &'a PlanId,
    index: u32,
    planned: &'a PlannedMove,
    begun: u32,
    switched: u32,
}

impl Tally<'_> {
    fn matches(&self, shard: &Shard, to: Option<&PeerId>) -> bool {
        let planned = self.planned;
        (&shard.id, shard.epoch, shard.owner.as_ref(), to)
            == (&planned.shard, planned.epoch, Some(&planned.from), Some(&planned.to))
    }

    fn describe(&self) -> String {
        let Self {
            plan,
            planned,
            begun,
            switched,
            ..
        } = self;
        format!(
            "the move of {} in {plan} began {begun} times and switched {switched} times",
            planned.shard
        )
    }
}

/// Attributes every move of a shard to a move of a plan.
#[derive(Default)]
struct Ledger<'a> {
    heads: BTreeMap<&'a PlanId, &'a Plan>,
    tallies: Vec<Tally<'a>>,
    /// The index in `tallies` of the move that each shard began last.
    latest: BTreeMap<&'a ShardId, usize>,
    approved: Findings,
}

impl<'a> Ledger<'a> {
    fn replay(&mut self, step: &'a Step) {
        for record in step.written() {
            match record {
                Record::Plan(plan) => drop(self.heads.insert(&plan.id, plan)),
                Record::PlanBody(record) => self.add_body(&record.id, &record.body.moves),
                _ => {}
            }
        }
        for (before, after) in step.shards() {
            if let Some(moving) = &after.moving
                && before
                    .moving
                    .as_ref()
                    .is_none_or(|old| (old.begun, &old.to) != (moving.begun, &moving.to))
            {
                self.begin(step, before, &moving.to);
            }
            if before.owner != after.owner {
                let tally = self.latest.get(&before.id).map(|index| &mut self.tallies[*index]);
                let tally = tally.filter(|tally| tally.matches(before, after.owner.as_ref()));
                self.approved.check(tally.is_some(), || {
                    format!("{step}: no approved move leads to the new owner")
                });
                if let Some(tally) = tally {
                    tally.switched += 1;
                }
            }
        }
    }

    fn add_body(&mut self, plan: &'a PlanId, moves: &'a [PlannedMove]) {
        let is_new = self.tallies.iter().all(|tally| tally.plan != plan);
        self.approved
            .check(is_new, || format!("the moves of {plan} were rewritten"));
        if is_new {
            let tally = |(index, planned)| Tally {
                plan,
                index,
                planned,
                begun: 0,
                switched: 0,
            };
            self.tallies.extend((0..).zip(moves).map(tally));
        }
    }

    fn begin(&mut self, step: &Step, shard: &'a Shard, to: &PeerId) {
        let executes = |id: &PlanId| {
            self.heads
                .get(id)
                .is_some_and(|plan| plan.state == PlanState::Executing)
        };
        let index = self
            .tallies
            .iter()
            .position(|tally| tally.matches(shard, Some(to)) && executes(tally.plan));
        self.approved.check(index.is_some(), || {
            format!("{step}: no executing plan moves {} to {to}", shard.id)
        });
        if let Some(index) = index {
            self.tallies[index].begun += 1;
            self.latest.insert(&shard.id, index);
        }
    }

    /// Checks that every planned move completed. The peers are healthy, so only a refusal or a plan's early end excuses
    /// one.
    fn lost_moves(&self) -> Findings {
        let mut findings = Findings::default();
        for tally in &self.tallies {
            let shown = self
                .heads
                .get(tally.plan)
                .map(|plan| (plan.state, plan.move_state(tally.index)));
            let holds = match shown {
                Some((_, MoveState::Done)) => tally.switched > 0,
                Some((PlanState::Completed, _)) => false,
                Some((_, MoveState::Failed(MoveFailure::Refused))) => tally.switched == 0,
                Some((_, MoveState::Skipped(SkipReason::PlanEnded))) => tally.begun == 0,
                _ => false,
            };
            findings.check(holds, || format!("{}; the plan shows {shown:?}", tally.describe()));
        }
        findings
    }

    fn doubled_moves(&self) -> Findings {
        let mut findings = Findings::default();
        for tally in &self.tallies {
            findings.check(tally.begun <= 1 && tally.switched <= 1, || tally.describe());
        }
        findings
    }
}

/// A shard's epoch grows by exactly one with each new owner, and at no other time.
fn epochs(steps: &[Step]) -> Findings {
    let (mut findings, mut epochs) = (Findings::default(), BTreeMap::new());
    for step in steps {
        for (before, after) in step.shards() {
            let previous = epochs.insert(&after.id, after.epoch).unwrap_or(before.epoch);
            let expected = previous + u64::from(before.owner != after.owner);
            findings.check(after.epoch == expected, || {
                format!("{step}: {} has epoch {}, expected {expected}", after.id, after.epoch)
            });
        }
    }
    findings
}

/// Returns the steps that leave a plan running, each with the time until the next step.
pub(super) fn waits(steps: &[Step], end: Duration) -> Vec<(&Step, Duration)> {
    let (mut waits, mut running) = (Vec::new(), BTreeMap::new());
    let next_times = steps.iter().skip(1).map(|step| step.at).chain([end]);
    for (step, next) in steps.iter().zip(next_times) {
        for record in step.written() {
            if let Record::Plan(plan) = record {
                let may_begin = plan.state == PlanState::Executing && !plan.paused;
                running.insert(&plan.id, may_begin || !plan.execution.running.is_empty());
            }
        }
        if running.values().any(|runs| *runs) {
            waits.push((step, next.saturating_sub(step.at)));
        }
    }
    waits
}

/// The leader fails at each step, so the time until the next step includes the election.
fn resumption(steps: &[Step], end: Duration) -> Findings {
    let mut findings = Findings::default();
    for (step, wait) in waits(steps, end) {
        findings.check(wait <= RESUME_TIMEOUT, || format!("no step for {wait:?} after {step}"));
    }
    findings
}
