//! The rebalancer under a failover at every step, and tampered records that its invariants have to reject.

#![allow(clippy::unwrap_used, reason = "tests")]

use std::{sync::Arc, time::Duration};

use meshkit_chaos::scenarios::rebalance::{self, Options, Run, Step, Transition, checks};
use statemachine::record::{MoveStep, PlanState, Record, Shard};

const BEGUN: Transition = Transition::Move(MoveStep::Preparing);

#[test]
fn plans_survive_a_power_loss_at_every_step_and_bugs_planted_in_the_record_are_found() {
    let mut run = rebalance::run(Options { seed: 0, shards: 32 }).unwrap();
    let mut log = Vec::new();
    run.outcome().write(&mut log, true).unwrap();
    assert!(
        run.outcome().passed() && run.outcome().gaps().is_empty(),
        "{}",
        String::from_utf8_lossy(&log)
    );
    let lossy = run.failovers.iter().filter(|failover| failover.lost > 0).count();
    assert!(
        lossy * 2 > run.failovers.len(),
        "only {lossy} power losses lost a write"
    );

    tampered_steps_are_found(&run);

    run.failovers[3].successor = None;
    assert!(run.outcome().gaps()[0].starts_with("fault did not fire"));
    run.failovers.remove(3);
    assert!(run.outcome().gaps()[0].starts_with("no failover followed"));
}

fn tampered_steps_are_found(run: &Run) {
    let found = |invariant: &str, at: Transition, tamper: fn(&mut Vec<Step>, usize)| {
        let mut steps = run.steps.clone();
        let index = steps
            .iter()
            .position(|step| step.transitions().any(|transition| transition == at))
            .unwrap();
        tamper(&mut steps, index);
        let findings = checks::all(&steps, run.simulated);
        findings
            .iter()
            .any(|(name, findings)| *name == invariant && !findings.violations.is_empty())
    };
    let (switched, started) = (Transition::Switched, Transition::Plan(PlanState::Executing));
    let repeat = |steps: &mut Vec<Step>, at: usize| steps.insert(at, steps[at].clone());
    assert!(found("no-lost-move", switched, |steps, at| drop(steps.remove(at))));
    assert!(found("no-lost-move", switched, |steps, at| steps.truncate(at)));
    assert!(found("no-doubled-move", BEGUN, repeat));
    assert!(found("no-doubled-move", switched, repeat));
    assert!(found("approved-moves", Transition::Plan(PlanState::Pending), repeat));
    assert!(found("approved-moves", switched, |steps, at| shard(&mut steps[at])
        .owner = None));
    assert!(found("approved-moves", started, |steps, at| {
        // The plan stays pending while its shards move.
        for step in &mut steps[at..] {
            step.changes
                .retain(|change| !matches!(change.after, Some(Record::Plan(_))));
        }
    }));
    assert!(found("epochs", switched, |steps, at| shard(&mut steps[at]).epoch += 1));
    assert!(found("epochs", switched, |steps, at| shard(&mut steps[at]).epoch -= 1));
    assert!(found("epochs", BEGUN, |steps, at| shard(&mut steps[at]).epoch += 1));
    assert!(found("resumption", BEGUN, |steps, at| steps[at + 1].at =
        steps[at].at + Duration::from_millis(10_001)));
}

fn shard(step: &mut Step) -> &mut Shard {
    let written = step.changes.iter_mut().find_map(|change| match &mut change.after {
        Some(Record::Shard(shard)) => Some(Arc::make_mut(shard)),
        _ => None,
    });
    written.unwrap()
}
