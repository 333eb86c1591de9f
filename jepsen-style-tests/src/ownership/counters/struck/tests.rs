use super::{
    super::{Arrival, Change, Source, unfenced::check_cuts},
    *,
};

const KEY: &str = "shop/0/0";
const SECOND_US: u64 = 1_000_000;

/// The agents on the host that is cut off, and one on another host.
const SAVES_LATE: u32 = 1;
const SAVES_AT_ONCE: u32 = 2;
const ELSEWHERE: u32 = 3;

/// Returns a history of a store without fencing, with a partition from second 100 to second 115.
fn partitioned() -> History {
    let agents = Agents {
        all: [SAVES_LATE, SAVES_AT_ONCE].into(),
        saving_late: [SAVES_LATE].into(),
    };
    History {
        unfenced: ["shop"].into(),
        partitions: vec![Partition {
            agents,
            from_us: 100 * SECOND_US,
            until_us: Some(115 * SECOND_US),
        }],
        ..History::default()
    }
}

/// Adds an update that reaches an agent's service, and ends in the same second. Returns its index.
fn plant(history: &mut History, process: u32, second: u64, reply: Reply) -> usize {
    let at_us = second * SECOND_US;
    let index = history.updates.len();
    history.updates.push(Update {
        key: KEY.into(),
        entry: "agent".into(),
        began_us: at_us,
        ended_us: at_us + 1,
        reply,
    });
    history.arrivals.insert(index, Arrival { process, at_us });
    index
}

/// Writes the value 1 under the token `1.epoch`. Returns true if the store accepts it.
fn save(history: &mut History, update: usize, epoch: u64) -> bool {
    let Arrival { process, at_us } = history.arrivals[&update];
    let change = Change {
        update,
        value: 1,
        peer: "agent".into(),
        process,
        source: Source::Store,
    };
    let call = Call {
        key: KEY.into(),
        token: (1, epoch),
        change: Some(change),
    };
    history.apply(call, at_us).is_some()
}

fn has_lost_update(history: &History) -> bool {
    let (_, violations) = check::check_service(history, "shop");
    violations.iter().any(|found| found.guarantee == "no lost update")
}

#[test]
fn partition_excuses_only_what_a_late_saver_acknowledged_under_its_lease() {
    let is_violation = |process, second| {
        let mut history = partitioned();
        plant(&mut history, process, second, Reply::Value(1));
        has_lost_update(&history)
    };
    assert!(!is_violation(SAVES_LATE, 50) && !is_violation(SAVES_LATE, 109));
    assert!(is_violation(SAVES_LATE, 112), "acknowledged without a lease");
    assert!(is_violation(SAVES_LATE, 116), "acknowledged after the return");
    assert!(is_violation(SAVES_AT_ONCE, 109) && is_violation(ELSEWHERE, 109));
}

#[test]
fn partition_does_not_excuse_an_update_that_was_lost_before_it() {
    let is_violation = |repeated_at| {
        let mut history = partitioned();
        plant(&mut history, SAVES_LATE, 50, Reply::Value(1));
        let repeated = plant(&mut history, ELSEWHERE, repeated_at, Reply::Value(1));
        save(&mut history, repeated, 2);
        has_lost_update(&history)
    };
    assert!(is_violation(60) && !is_violation(113));
}

#[test]
fn kill_does_not_excuse_an_update_that_was_lost_before_it() {
    let is_violation = |repeated_at| {
        let mut history = partitioned();
        history.killed_unsaved.insert(SAVES_LATE);
        plant(&mut history, SAVES_LATE, 116, Reply::Value(1));
        let repeated = plant(&mut history, ELSEWHERE, repeated_at, Reply::Value(1));
        save(&mut history, repeated, 2);
        plant(&mut history, SAVES_LATE, 130, Reply::Cut);
        has_lost_update(&history)
    };
    assert!(is_violation(120) && !is_violation(131));
}

#[test]
fn store_without_fencing_refuses_only_work_that_outlasts_a_lease() {
    let accepts_old_token = |process, second, reply, has_returned: bool| {
        let mut history = partitioned();
        if !has_returned {
            history.partitions[0].until_us = None;
        }
        let old = plant(&mut history, process, second, reply);
        let new = plant(&mut history, ELSEWHERE, 113, Reply::Value(1));
        assert!(save(&mut history, new, 2));
        save(&mut history, old, 1)
    };
    assert!(!accepts_old_token(SAVES_LATE, 109, Reply::Value(1), false));
    assert!(!accepts_old_token(SAVES_AT_ONCE, 109, Reply::Status(502), true));

    // The checker must see these overwrites, because the agent has to prevent them.
    assert!(accepts_old_token(SAVES_LATE, 109, Reply::Value(1), true));
    assert!(accepts_old_token(SAVES_AT_ONCE, 116, Reply::Unknown, true));
    assert!(accepts_old_token(ELSEWHERE, 109, Reply::Unknown, false));
}

#[test]
fn partition_may_cut_only_requests_that_run_under_the_ending_lease() {
    let is_violation = |process, second| {
        let mut history = partitioned();
        let mut record = Record::default();
        plant(&mut history, process, second, Reply::Status(502));
        check_cuts(&history, &mut record);
        !record.passed()
    };
    assert!(!is_violation(SAVES_AT_ONCE, 109));
    assert!(is_violation(SAVES_AT_ONCE, 99) && is_violation(SAVES_AT_ONCE, 116) && is_violation(ELSEWHERE, 109));
}

#[test]
fn only_the_keys_of_a_disabled_shard_may_fail() {
    let is_violation = |disabled: &str, second, reply| {
        let mut history = partitioned();
        let mut record = Record::default();
        history.disablings.push(Disabling {
            keys: [disabled.to_owned()].into(),
            during_us: 10 * SECOND_US..=20 * SECOND_US,
        });
        plant(&mut history, ELSEWHERE, second, reply);
        check_neighbours(&history, &mut record);
        !record.passed()
    };
    for reply in [Reply::Status(503), Reply::Status(409), Reply::Cut, Reply::NotSent] {
        assert!(is_violation("shop/1/0", 15, reply));
        assert!(!is_violation(KEY, 15, reply) && !is_violation("shop/1/0", 21, reply));
    }
    assert!(!is_violation("shop/1/0", 15, Reply::Value(1)));
}

#[test]
fn disabled_shard_excuses_no_loss() {
    let mut history = partitioned();
    history.disablings.push(Disabling {
        keys: [KEY.to_owned()].into(),
        during_us: 10 * SECOND_US..=20 * SECOND_US,
    });
    plant(&mut history, ELSEWHERE, 9, Reply::Value(1));
    assert!(has_lost_update(&history));
}

#[test]
fn service_with_overlap_may_have_a_write_refused_but_no_request_cut() {
    let passes = |reply| {
        let mut history = History::default();
        let mut record = Record::default();
        history.disablings.push(Disabling {
            keys: BTreeSet::new(),
            during_us: 0..=20 * SECOND_US,
        });
        let slow = plant(&mut history, SAVES_AT_ONCE, 1, reply);
        let next = plant(&mut history, ELSEWHERE, 2, Reply::Value(1));
        assert!(save(&mut history, next, 2) && !save(&mut history, slow, 1));

        check_cuts(&history, &mut record);
        check_neighbours(&history, &mut record);
        record.passed() && !has_lost_update(&history)
    };
    assert!(passes(Reply::Status(409)));
    assert!(!passes(Reply::Cut) && !passes(Reply::Status(502)) && !passes(Reply::Value(1)));
}

#[test]
fn slow_update_is_overtaken_only_by_another_agent_and_with_more_than_the_drain_to_go() {
    let is_overtaken = |process, second| {
        let mut history = History::default();
        let slow = SlowUpdate {
            index: plant(&mut history, SAVES_AT_ONCE, 10, Reply::Unknown),
            key: KEY.into(),
            process: SAVES_AT_ONCE,
            arrived_us: 10 * SECOND_US,
        };
        let other = plant(&mut history, process, second, Reply::Value(1));
        save(&mut history, other, 2);
        was_overtaken(&history, &slow)
    };
    assert!(is_overtaken(ELSEWHERE, 11));
    assert!(!is_overtaken(SAVES_AT_ONCE, 11) && !is_overtaken(ELSEWHERE, 9) && !is_overtaken(ELSEWHERE, 19));
}
