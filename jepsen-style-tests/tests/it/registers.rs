//! Registers under kills of the leader and of all nodes, and tests of the checker itself.

use std::{
    path::Path,
    sync::{Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use meshkit_jepsen_style_tests::{
    fault::Fault,
    history::{Call, End, Event, History, INITIAL},
    register_clients::{Load, check_history},
    run::{Kind, Plan, run, summary},
};

/// Serializes the tests, so that one test's faults and load cannot disturb another's measurements.
pub fn alone() -> MutexGuard<'static, ()> {
    static ALONE: Mutex<()> = Mutex::new(());
    ALONE.lock().unwrap_or_else(PoisonError::into_inner)
}

#[test]
fn registers_stay_linearizable_while_leaders_are_killed() {
    let _alone = alone();
    let plan = Plan {
        length: Duration::ZERO,
        nemeses: vec![
            Fault::KillLeader,
            Fault::KillAll,
            Fault::PauseLeader,
            Fault::Transfer,
            Fault::Membership,
        ],
        workloads: vec![Kind::Registers],
        no_namespaces: Some("a test runs on the loopback interface".to_owned()),
        load: Load {
            clients: 12,
            pause: Duration::from_millis(10),
        },
        resizes: 0,
        nodes: 3,
        seed: 1,
        tolerates_reports: false,
        out: Path::new(env!("CARGO_TARGET_TMPDIR")).join("registers"),
        environment: Vec::new(),
    };
    let record = run(&plan, |line| println!("{line}")).unwrap();
    assert!(record.passed(), "\n{}", summary(&record));
    assert_eq!(record.faults.len(), plan.nemeses.len());

    // A checker that accepts everything would pass too, so check that it rejects falsified histories.
    let history = History::read(&plan.out.join("history.jsonl")).unwrap();
    assert_eq!(check_history(&history), []);
    for (what, falsified) in [
        ("a stale read", stale_read(history.clone())),
        ("a lost write", lost_write(history.clone())),
        (
            "a write that took effect though it failed",
            failed_write(history.clone()),
        ),
    ] {
        assert!(!check_history(&falsified.unwrap()).is_empty(), "{what} was not noticed");
    }
}

/// Makes the last read of a previously written register return the initial value.
fn stale_read(mut history: History) -> Option<History> {
    let operations = history.operations();
    let read = operations.iter().rev().find(|read| {
        let written = |write: &&_| {
            let write: &meshkit_jepsen_style_tests::history::Operation = write;
            write.key == read.key
                && write.is_ok()
                && write.call.written_value().is_some()
                && write.ended.as_ref().is_some_and(|(line, _)| *line < read.began)
        };
        read.call == Call::Read && read.is_ok() && operations.iter().any(|write| written(&write))
    })?;
    let (line, _) = read.ended.clone()?;
    if let Event::End {
        end: End::Ok { value, .. },
        ..
    } = &mut history.events[line]
    {
        *value = Some(INITIAL);
    }
    Some(history)
}

/// Removes a write whose value a client read.
fn lost_write(mut history: History) -> Option<History> {
    let operations = history.operations();
    let seen = seen_write(&history)?;
    let write = operations.iter().find(|operation| operation.id == seen)?;
    let (line, _) = write.ended.clone()?;
    history.events.remove(line);
    history.events.remove(write.began);
    Some(history)
}

/// Marks a write as failed although a client read its value.
fn failed_write(mut history: History) -> Option<History> {
    let seen = seen_write(&history)?;
    let operations = history.operations();
    let (line, _) = operations
        .iter()
        .find(|operation| operation.id == seen)?
        .ended
        .clone()?;
    if let Event::End { end, .. } = &mut history.events[line] {
        *end = End::Fail {
            code: "unavailable".into(),
            detail: "falsified".into(),
        };
    }
    Some(history)
}

fn seen_write(history: &History) -> Option<u64> {
    let operations = history.operations();
    let read = |value: u64| {
        operations.iter().any(|read| {
            read.call == Call::Read
                && matches!(&read.ended, Some((_, End::Ok { value: Some(seen), .. })) if *seen == value)
        })
    };
    let write = operations
        .iter()
        .find(|write| write.is_ok() && write.call.written_value().is_some_and(read))?;
    Some(write.id)
}
