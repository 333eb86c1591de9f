use super::{super::Update, *};

const KEY: &str = "habits-per-key/rare/1";
const SECOND_US: u64 = 1_000_000;

fn fence(shard_epoch: u64, run: u64) -> String {
    format!("{:020}{shard_epoch:020}{run:020}", 1)
}

fn run(began_s: u64, fence: String) -> Run {
    Run {
        key: KEY.to_owned(),
        fence,
        peer: "agent".to_owned(),
        began_us: began_s * SECOND_US,
        is_alone: true,
    }
}

fn stop(at_s: u64, fence: String, quiet_s: u64) -> Stop {
    Stop {
        key: KEY.to_owned(),
        fence,
        at_us: at_s * SECOND_US,
        quiet_us: quiet_s * SECOND_US,
    }
}

/// A key is replaced, is called during an idle stop, and then moves. The control has found its lock taken.
fn good_history() -> History {
    let control = Run {
        key: format!("{}/all", CONTROL.service),
        is_alone: false,
        ..run(0, String::new())
    };
    let update = Update {
        key: KEY.to_owned(),
        entry: "agent".to_owned(),
        began_us: 19 * SECOND_US + 1,
        ended_us: 20 * SECOND_US,
        reply: Reply::Value(1),
    };
    History {
        runs: vec![
            run(1, fence(1, 9)),
            run(10, fence(1, 10)),
            run(20, fence(1, 11)),
            run(30, fence(2, 1)),
            control,
        ],
        stops: vec![
            stop(2, fence(1, 9), 1),
            stop(19, fence(1, 10), 9),
            stop(29, fence(1, 11), 9),
        ],
        updates: vec![update],
        ..History::default()
    }
}

fn check_after(change: impl FnOnce(&mut History)) -> Record {
    let mut history = good_history();
    change(&mut history);

    let mut record = Record::default();
    check(&history, &mut record);
    record
}

fn broken_by(change: impl FnOnce(&mut History)) -> Vec<String> {
    let violations = check_after(change).violations;
    violations.into_iter().map(|found| found.guarantee).collect()
}

#[test]
fn successive_runs_pass_in_any_order_of_their_reports() {
    assert!(check_after(|_| {}).passed());
    assert!(check_after(|history| history.runs.reverse()).passed());
}

#[test]
fn process_that_finds_its_lock_taken_is_a_violation() {
    let broken = broken_by(|history| history.runs[3].is_alone = false);
    assert_eq!(broken, ["one process per key"]);
}

#[test]
fn fence_must_rise_and_have_60_digits() {
    for planted in [fence(1, 11), fence(1, 1), fence(0, 12)] {
        assert_eq!(broken_by(|history| history.runs[3].fence = planted), ["fences rise"]);
    }
    let broken = broken_by(|history| history.runs[3].fence.truncate(TOKEN_DIGITS));
    assert_eq!(broken, ["fences have 60 digits"]);
}

#[test]
fn refusal_for_lack_of_room_is_a_violation() {
    let reply = Reply::parse("HTTP/1.1 503 \r\n\r\nadd instances, or raise --max-keys\n").unwrap();
    assert_eq!(
        broken_by(|history| history.updates[0].reply = reply),
        ["room for a key"]
    );
}

#[test]
fn stop_for_a_move_counts_as_no_idle_stop() {
    let history = good_history();
    let expected = Sleeps {
        idle: 1,
        replaced: 1,
        interrupted: 1,
    };
    assert_eq!(count_sleeps(&history, &runs_by_key(&history, SERVICE)), expected);
}

#[test]
fn run_fails_without_each_kind_of_stop_and_without_the_control() {
    let omissions: [fn(&mut History); 4] = [
        |history| history.stops[1].quiet_us = 0,
        |history| history.stops[0].quiet_us = 9 * SECOND_US,
        |history| history.updates.clear(),
        |history| history.runs[4].is_alone = true,
    ];
    for omit in omissions {
        assert_eq!(check_after(omit).missing.len(), 1);
    }
}
