use super::{
    super::{Arrival, Call, Change, MODES, Source},
    *,
};

const HONEST: Mode = MODES[0];

/// Calls the store as an agent's service, under the token `1.epoch`. A change is an update's index and a value.
fn call(history: &mut History, agent: u32, epoch: u64, change: Option<(usize, u64)>) -> Option<u64> {
    let call = Call {
        key: history.updates[0].key.clone(),
        token: (1, epoch),
        change: change.map(|(update, value)| Change {
            update,
            value,
            peer: format!("agent-{agent}"),
            process: agent,
            source: Source::Store,
        }),
    };
    history.apply(call, 0)
}

/// Returns acknowledged updates of one key, which all enter at agent 0. Each step is an owner and the value it writes.
fn history(mode: Mode, steps: &[(u32, u64)]) -> History {
    let mut history = History::default();
    for (index, &(agent, value)) in steps.iter().enumerate() {
        history.updates.push(Update {
            key: format!("{}/0/0", mode.service),
            entry: "agent-0".into(),
            began_us: 0,
            ended_us: 0,
            reply: Reply::Value(value),
        });
        call(&mut history, agent, index as u64, Some((index, value)));
    }
    history
}

/// The key leaves agent 0 and returns.
const CORRECT: [(u32, u64); 4] = [(0, 1), (1, 2), (1, 3), (0, 4)];
/// Agent 0 continues from its cached value.
const STALE: [(u32, u64); 4] = [(0, 1), (1, 2), (1, 3), (0, 2)];

fn checked(mode: Mode, steps: &[(u32, u64)], plant: impl FnOnce(&mut History)) -> Record {
    let (mut history, mut record) = (history(mode, steps), Record::default());
    plant(&mut history);
    check("agents", &history, &[mode], &mut record);
    record
}

fn problems(record: &Record) -> Vec<String> {
    let violations = record.violations.iter();
    violations
        .map(|found| format!("{}: {}", found.guarantee, found.problem))
        .collect()
}

/// Changes the reply to the last update of a correct history, and may remove its commit.
fn with_last_reply(reply: Reply, is_applied: bool) -> Vec<String> {
    problems(&checked(HONEST, &CORRECT, |history| {
        history.updates[3].reply = reply;
        for counter in history.counters.values_mut() {
            counter.commits.truncate(3 + usize::from(is_applied));
        }
    }))
}

#[test]
fn correct_history_passes_with_its_figures() {
    let record = checked(HONEST, &CORRECT, |_| {});
    assert!(record.passed(), "{record:?}");
    let figures = "0 updates lost; 4 acknowledged, 2 of them forwarded; 0 failed, 0 unknown; 1 returns";
    assert!(record.checked[0].contains(figures), "{record:?}");
}

#[test]
fn write_from_stale_memory_is_a_lost_update_in_every_mode() {
    for mode in MODES.into_iter().filter(|mode| *mode != CONTROL) {
        let record = checked(mode, &STALE, |_| {});
        let problem = format!("no lost update: agent-0 wrote 2 to {}/0/0, which was 3", mode.service);
        assert_eq!(problems(&record), [problem]);
        assert_eq!(record.violations[0].history.len(), 2);
        assert!(record.checked[0].contains(": 2 updates lost"), "{record:?}");
    }
}

#[test]
fn control_passes_only_if_it_loses_updates() {
    assert!(checked(CONTROL, &STALE, |_| {}).passed());
    let missing = checked(CONTROL, &CORRECT, |_| {}).missing;
    assert_eq!(missing, ["agents: the service `control` lost no update"]);
}

#[test]
fn repeated_request_is_applied_twice_even_in_the_control() {
    for (mode, steps, next) in [(HONEST, CORRECT, 5), (CONTROL, STALE, 3)] {
        let record = checked(mode, &steps, |history| _ = call(history, 0, 3, Some((1, next))));
        let problem = format!(
            "at most once: update 1 of {}/0/0 was applied more than once",
            mode.service
        );
        assert_eq!(problems(&record), [problem]);
    }
}

#[test]
fn acknowledgement_needs_a_commit_of_its_value() {
    let problem = ["truthful responses: update 3 of none/0/0 was acknowledged with a value that it did not write"];
    assert_eq!(with_last_reply(Reply::Value(4), false), problem);
    assert_eq!(with_last_reply(Reply::Value(3), true), problem);
}

#[test]
fn refused_update_must_not_be_applied() {
    for reply in [Reply::NotSent, Reply::Status(409), Reply::Status(503)] {
        assert!(with_last_reply(reply, false).is_empty());
        let problem = "truthful responses: update 3 of none/0/0 was refused, but applied";
        assert_eq!(with_last_reply(reply, true), [problem]);
    }
}

#[test]
fn update_with_an_unknown_outcome_may_be_applied() {
    for reply in [Reply::Unknown, Reply::Status(502), Reply::Status(504)] {
        assert!(with_last_reply(reply, false).is_empty() && with_last_reply(reply, true).is_empty());
    }
}

#[test]
fn status_between_agents_must_not_reach_a_client() {
    let problem = "truthful responses: update 3 of none/0/0 got an undocumented status";
    assert_eq!(with_last_reply(Reply::Status(421), false), [problem]);
}

#[test]
fn run_without_forwarding_or_a_returning_key_does_not_count() {
    let missing = [
        "agents: the service `none` forwarded no update",
        "agents: the service `none` had no key that returned to an agent",
    ];
    assert_eq!(checked(HONEST, &[(0, 1), (0, 2)], |_| {}).missing, missing);
}

#[test]
fn store_refuses_the_former_owner_once_its_successor_has_read() {
    let history = &mut history(HONEST, &[(0, 1)]);
    assert_eq!(call(history, 1, 1, None), Some(1));
    assert_eq!(call(history, 0, 0, Some((0, 2))), None);
    assert_eq!(call(history, 0, 0, None), None);
    assert_eq!(call(history, 1, 1, None), Some(1));
}

#[test]
fn unfenced_store_accepts_the_former_owner() {
    let record = checked(HONEST, &CORRECT, |history| {
        history.unfenced.insert(HONEST.service);
        call(history, 1, 2, Some((9, 4)));
    });
    assert_eq!(
        problems(&record),
        ["no lost update: agent-1 wrote 4 to none/0/0, which was 4"]
    );
}

#[test]
fn unsaved_update_is_lost_unless_its_own_agent_was_killed() {
    let after_kill_of = |agent| {
        problems(&checked(HONEST, &CORRECT, |history| {
            history
                .counters
                .values_mut()
                .for_each(|counter| counter.commits.truncate(3));
            history.arrivals.insert(3, Arrival { process: 0, at_us: 0 });
            history.killed_unsaved.insert(agent);
        }))
    };
    assert!(after_kill_of(0).is_empty());
    let problem = "no lost update: update 3 of none/0/0 was acknowledged by process 0, but never saved";
    assert_eq!(after_kill_of(1), [problem]);
}

#[test]
fn chunked_response_is_an_acknowledgement_only_with_its_last_chunk() {
    let cut = "HTTP/1.1 200 OK\r\ntransfer-encoding: chunked\r\n\r\n1\r\n\n\r\n3\r\n12\n\r\n";
    assert_eq!(Reply::parse(cut), None);
    assert_eq!(Reply::parse(&format!("{cut}0\r\n\r\n")), Some(Reply::Value(12)));
}

#[test]
fn refusal_after_early_headers_is_no_cut() {
    let response = "HTTP/1.1 200 OK\r\ntransfer-encoding: chunked\r\n\r\n1\r\n\n\r\n5\r\nNone\n\r\n0\r\n\r\n";
    assert_eq!(Reply::parse(response), Some(Reply::Status(409)));
}

#[test]
fn truncated_response_is_no_acknowledgement() {
    let parse = |body: &str| Reply::parse(&format!("HTTP/1.1 200 OK\r\ncontent-length: 3\r\n\r\n{body}"));
    assert_eq!((parse("12\n"), parse("1")), (Some(Reply::Value(12)), None));
}
